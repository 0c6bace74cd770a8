package syncrep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qmp"
)

// attachment records which disks of a guest's process write to the relay (see [link]), the NBD server in the agent that
// forwards writes to the replica. The agent, the per-node daemon, reads it after a restart. It is stored in a file
// beside the relay's socket, which is removed whenever the guest gets a new process.
type attachment struct {
	// Arriving is set if the process is the target of a live migration, has replicas as its disks, and must not run
	// yet.
	Arriving bool `json:"arriving,omitempty"`
	// Disks write to the relay, and have done so since they were identical to their replicas.
	Disks []diskSpec `json:"disks,omitempty"`
}

func (s *Service) attachmentFile(id model.VMID) string {
	return filepath.Join(s.Paths.SyncRun(), id.String()+".json")
}

// attachment returns the zero value if there is no file.
func (s *Service) attachment(id model.VMID) (a attachment, err error) {
	text, err := os.ReadFile(s.attachmentFile(id))
	if err == nil {
		err = json.Unmarshal(text, &a)
	} else if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return a, err
}

func (s *Service) saveAttachment(id model.VMID, a attachment) error {
	if err := s.createRunDir(); err != nil {
		return err
	}
	return sys.WriteFile(s.attachmentFile(id), state.MustJSON(a))
}

func (s *Service) createRunDir() error {
	return errors.Join(os.MkdirAll(s.Paths.SyncRun(), 0o700), os.Chmod(s.Paths.SyncRun(), 0o711))
}

func (s *Service) forgetAttachment(id model.VMID) error { return removeFile(s.attachmentFile(id)) }

func removeFile(path string) error {
	if err := os.Remove(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// previouslyAttached returns the disks of p that an earlier link has attached to the relay. It sends no command to
// QEMU.
func (s *Service) previouslyAttached(p process) (all []disk) {
	a, _ := s.attachment(p.id) // if the file is unreadable, no disk counts as attached, and the replica is marked stale
	has := p.disks()
	for _, wanted := range a.Disks {
		d, err := findDisk(has, wanted.Key, wanted.Volume)
		if err != nil {
			return nil
		}
		d.size = wanted.Size
		all = append(all, d)
	}
	return all
}

func findDisk(has []disk, key, volume string) (disk, error) {
	at := slices.IndexFunc(has, func(d disk) bool { return d.Disk == key && d.volume == volume })
	if at < 0 {
		return disk{}, fmt.Errorf("the running guest does not have %s; stop and start it", key)
	}
	return has[at], nil
}

// diskSpecs describes the attached disks for the replica's node.
func (l *link) diskSpecs() (all []diskSpec) {
	for _, d := range l.attached {
		all = append(all, diskSpec{Key: d.Disk, Volume: d.volume, Format: d.format, Size: d.size})
	}
	return all
}

// has reports whether exactly these volumes are attached.
func (l *link) has(volumes []string) bool {
	return slices.EqualFunc(l.attached, volumes, func(d disk, volume string) bool { return d.volume == volume })
}

// attach makes exactly the given volumes write to the relay. The relay must not be holding writes, and the caller holds
// the guest's lock.
func (s *Service) attach(ctx context.Context, l *link, volumes, keys []string) error {
	id, has := l.guest.id, l.guest.disks()
	all := make([]disk, len(keys))
	err := s.detachAll(ctx, l)
	for i := 0; err == nil && i < len(keys); i++ {
		all[i], err = findDisk(has, keys[i], volumes[i])
	}
	if err != nil {
		return err
	}
	for i, key := range keys {
		if err := l.guest.attach(ctx, &all[i], s.socket(id)); err != nil {
			return fmt.Errorf("cannot replicate %s: %w", key, err)
		}
		if all[i].dropsDiscards {
			s.logf(id, "NOTE: only `sauh vm agent %s trim` frees space on %s while it is replicated", id, key)
		}
	}
	l.attached = all
	return nil
}

// holdWrites attaches the disks of a process that has not run yet, and leaves the relay holding its writes, that is,
// not acknowledging them. After an error, the caller marks the replica as stale before the guest runs.
func (s *Service) holdWrites(ctx context.Context, e *entry, p process, volumes, keys []string) error {
	if err := s.listen(ctx, e, p); err != nil {
		return err
	}
	e.link.relay.Release() // QEMU may flush while its graph changes
	defer e.link.relay.Hold()
	e.link.noWritesAcked = true
	return s.attach(ctx, e.link, volumes, keys)
}

func (s *Service) detachAll(ctx context.Context, l *link) error {
	ctx, l.attached = qmp.WithCommandTimeout(ctx, qemuTimeout), nil
	if a, _ := s.attachment(l.guest.id); !a.Arriving { // an unreadable file is removed too
		if err := s.forgetAttachment(l.guest.id); err != nil {
			return err
		}
	}
	for _, d := range l.guest.disks() {
		if d.unsuitable != nil {
			continue
		}
		if err := d.endScan(ctx); err != nil { // left by an agent that exited during a resync
			return err
		}
		if err := d.qemu.DetachRelay(ctx, d.Quorum); err != nil {
			return err
		}
	}
	return nil
}
