package nodestatus

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/vm/qemu"
)

// PanicRecords are files, next to a guest's other runtime files, which record that its kernel has panicked and has not
// been reset since. QEMU reports a panic only once, so a restarted agent would otherwise consider the guest healthy.
// Each record refers to one process.
type PanicRecords struct{ Dir string }

// panicRecord identifies the process.
type panicRecord struct {
	PID        int    `json:"pid"`
	StartTicks uint64 `json:"start_ticks"`
	BootID     string `json:"boot_id"`
}

func panicRecordOf(f qemu.Facts) panicRecord { return panicRecord{f.PID, f.StartTicks, f.BootID} }

func (d PanicRecords) file(id model.VMID) string {
	return filepath.Join(d.Dir, id.String()+".panicked")
}

// has reports whether the guest of that process has panicked. An unreadable record is ignored.
func (d PanicRecords) has(id model.VMID, f qemu.Facts) bool {
	data, err := os.ReadFile(d.file(id))
	if err != nil {
		return false
	}
	var n panicRecord
	return json.Unmarshal(data, &n) == nil && n == panicRecordOf(f)
}

// set writes or removes the record. It does not remove the record of another process.
func (d PanicRecords) set(id model.VMID, f qemu.Facts, panicked bool) error {
	if panicked {
		return nodeconfig.SaveJSON(d.file(id), panicRecordOf(f))
	}
	if !d.has(id, f) {
		return nil
	}
	if err := os.Remove(d.file(id)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// panicFollower reports a recorded panic first, and then the events from QEMU and from the migration's source node.
type panicFollower struct {
	health.Follower
	panicked         bool
	panickedAtSource <-chan struct{}
}

// Follow implements health.Follower.
func (r panicFollower) Follow(ctx context.Context, report func(corehealth.Incident)) {
	if r.panicked {
		report(corehealth.Incident{Kind: corehealth.PanickedBefore, Time: time.Now()})
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-r.panickedAtSource:
				report(corehealth.Incident{Kind: corehealth.PanickedElsewhere, Time: time.Now()})
			}
		}
	})
	r.Follower.Follow(ctx, report)
}
