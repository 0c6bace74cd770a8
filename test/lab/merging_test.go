//go:build room && measure

package labtest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Ten guests that booted the same system run on a node that becomes short of memory: its agent has the kernel merge what they have alike, and
// stop when there is room again. What was merged stays so.
func TestMeasureWhatTenEqualGuestsShare(t *testing.T) {
	const guests, first = 10, 150
	if _, err := sys.DefaultKSM.Read(); errors.Is(err, fs.ErrNotExist) {
		t.Skip("this kernel has no KSM")
	}
	r := open(t)
	all := make([]*guest, guests)
	for i := range all {
		all[i] = r.Guest(model.VMID(first + i))
		all[i].create("n2")
	}
	for _, g := range all {
		g.MustAnswer(patience)
	}
	r.Throughout(2*memoryPace, "with much memory nothing is merged", func() error { return merges(false) })
	t.Cleanup(func() { _ = sys.DefaultKSM.Set(0, 0) })

	enough := r.leave("n2", 4)
	r.Eventually("n2 merges equal memory", 2*memoryPace, func() error { return merges(true) })
	before, began := r.merged("n2"), time.Now()
	r.Eventually("all memory was looked through twice", patience, func() error {
		// The agent would take a minute for each pass, which is not what is measured.
		if err := sys.DefaultKSM.Set(16384, 10*time.Millisecond); err != nil {
			return err
		}
		if now := r.merged("n2"); now.Passes < before.Passes+3 {
			return fmt.Errorf("%d passes", now.Passes-before.Passes)
		}
		return nil
	})
	now := r.merged("n2")
	t.Logf("%d guests of 256 MiB: %d MiB saved, %d MiB stand for them, after %v", guests, now.Saved>>20, now.Kept>>20, time.Since(began).Round(time.Second))
	if now.Saved < guests*256<<20/10 {
		t.Error("less than a tenth of their memory is saved")
	}

	enough()
	r.Eventually("n2 rests", 2*memoryPace, func() error { return merges(false) })
	if kept := r.merged("n2"); kept.Saved < now.Saved/2 {
		t.Errorf("when merging ended %d of %d MiB were still saved", kept.Saved>>20, now.Saved>>20)
	}
	for _, g := range all {
		g.MustAnswer(patience)
	}
}

// memoryPace is how often an agent looks at its node's memory.
const memoryPace = 5 * time.Second

// merges says whether the kernel is as it should be.
func merges(want bool) error {
	now, err := sys.DefaultKSM.Read()
	if err == nil && now.Active != want {
		err = fmt.Errorf("merging: %v", now.Active)
	}
	return err
}

// merged is what a node's status says of equal memory.
func (r *room) merged(node string) sys.KSMCounters {
	r.t.Helper()
	in, err := r.API(node).NodeInfo(r.ctx(patience), node)
	if err != nil {
		r.t.Fatal(err)
	}
	return sys.KSMCounters(in.Merging)
}

// leave has a node see so many percent of the machine's memory as available, until the function that it returns is called. Nobody's
// memory is really taken: all nodes have the same.
func (r *room) leave(node string, percent int64) (back func()) {
	const meminfo = "/proc/meminfo"
	r.t.Helper()
	text, err := os.ReadFile(meminfo)
	if err != nil {
		r.t.Fatal(err)
	}
	var total int64
	if _, err := fmt.Sscanf(string(text), "MemTotal: %d kB", &total); err != nil {
		r.t.Fatal(err)
	}
	text = regexp.MustCompile(`(?m)^MemAvailable:.*$`).ReplaceAll(text, fmt.Appendf(nil, "MemAvailable: %d kB", total*percent/100))
	if err := os.WriteFile(filepath.Join(r.NAS(), "meminfo"), text, 0o644); err != nil {
		r.t.Fatal(err)
	}
	r.insideOf(node, func() error { return unix.Mount("/srv/nas/meminfo", meminfo, "", unix.MS_BIND, "") })
	there := true
	back = func() {
		if there {
			r.insideOf(node, func() error { return unix.Unmount(meminfo, unix.MNT_DETACH) })
		}
		there = false
	}
	r.t.Cleanup(back)
	return back
}
