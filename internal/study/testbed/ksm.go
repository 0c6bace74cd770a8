package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/provision"
)

// RunKSM makes a lab node believe that 4 % of its memory is available, so that its agent (Sauh's per-node daemon)
// starts KSM, and returns the bytes saved after three passes. It raises the scan rate, because the agent takes a minute
// for each pass. KSM is one service of this machine's kernel, whose settings are restored.
func (b *Testbed) RunKSM(ctx context.Context, node string) (saved int64, err error) {
	restore, err := saveKSM()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, restore()) }()
	if err := sys.DefaultKSM.Set(0, 0); err != nil {
		return 0, err
	}
	before, err := sys.DefaultKSM.Read()
	if err != nil {
		return 0, err
	}
	if err := b.lab.fakeShortage(ctx, node); err != nil {
		return 0, err
	}
	now := before
	awaitActive := func(ctx context.Context, want bool) error {
		return Await(ctx, "the agent to switch KSM", stepTimeout, func(context.Context) (err error) {
			if now, err = sys.DefaultKSM.Read(); err == nil && now.Active != want {
				err = fmt.Errorf("active: %v", now.Active)
			}
			return err
		})
	}
	defer func() {
		ctx := context.WithoutCancel(ctx)
		undone := b.lab.run(ctx, node, "umount", "--lazy", "/proc/meminfo")
		if undone == nil {
			undone = awaitActive(ctx, false)
		}
		err = errors.Join(err, undone)
	}()
	if err := awaitActive(ctx, true); err != nil {
		return 0, err
	}
	err = Await(ctx, "three KSM passes", stepTimeout, func(context.Context) (err error) {
		now, err = sys.DefaultKSM.Read()
		if err == nil && now.Passes < before.Passes+3 {
			err = cmp.Or(sys.DefaultKSM.Set(16384, 10*time.Millisecond),
				fmt.Errorf("%d are complete", now.Passes-before.Passes))
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	return now.Saved, nil
}

// saveKSM returns a function that restores the kernel's current settings.
func saveKSM() (restore func() error, err error) {
	names, values := []string{"pages_to_scan", "sleep_millisecs", "run"}, make([][]byte, 3)
	for i, name := range names {
		if values[i], err = os.ReadFile(filepath.Join(string(sys.DefaultKSM), name)); err != nil {
			return nil, err
		}
	}
	return func() (err error) {
		for i, name := range names {
			err = errors.Join(err, os.WriteFile(filepath.Join(string(sys.DefaultKSM), name), values[i], 0))
		}
		return err
	}, nil
}

func (l *Lab) fakeShortage(ctx context.Context, node string) error {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return err
	}
	var total int64
	if _, err := fmt.Sscanf(string(text), "MemTotal: %d kB", &total); err != nil {
		return fmt.Errorf("read /proc/meminfo: %w", err)
	}
	text = regexp.MustCompile(`(?m)^MemAvailable:.*$`).ReplaceAll(text,
		fmt.Appendf(nil, "MemAvailable: %d kB", total*4/100))
	if err := os.WriteFile(filepath.Join(l.lab.NAS(), "meminfo"), text, 0o644); err != nil {
		return err
	}
	return l.run(ctx, node, "mount", "--bind", provision.NAS+"/meminfo", "/proc/meminfo")
}

// CurrentKSM returns the configured memory of the running guests and KSM's saving on all nodes, in bytes.
func (b *Testbed) CurrentKSM(ctx context.Context) (guests, saved int64, err error) {
	all, err := b.anyAPI().Guests(ctx)
	for _, g := range all {
		if g.Status == "running" {
			guests += g.MemoryMiB << 20
		}
	}
	for _, n := range b.Nodes() {
		info, infoErr := b.API(n).NodeInfo(ctx, client.LocalNode)
		saved, err = saved+info.KSM.Saved, cmp.Or(err, infoErr)
	}
	return guests, saved, err
}
