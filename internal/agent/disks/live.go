package disks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// target is a new volume that a running QEMU fills.
type target struct {
	disk
	volume storage.Volume
	node   string
}

// liveCopy is a clone of a guest that runs.
type liveCopy struct {
	CloneRequest
	from    *pveconf.Guest
	process Process
	note    func(disk, storage.Volume) error // puts a volume into the clone's file
	logf    Logf
}

// copyLive copies disks of a guest that runs, as they all are at one moment: QEMU keeps what the guest overwrites until it is copied.
func (s *Service) copyLive(ctx context.Context, all []disk, c liveCopy) (err error) {
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, backupTimeout)
	defer cancel()
	m := machine{c.process}
	if err := m.NoteCloned(true); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.dropClones(ctx)) }()
	var targets []target
	for _, d := range all {
		v, err := s.emptyLike(ctx, d.volume, c.Storage, storage.Allocation{VMID: c.NewID, Format: c.Format})
		if err == nil {
			err = c.note(d, v) // before it is filled, so that it is never lost
		}
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
		t := target{d, v, fmt.Sprintf("%s%s-%s", cloneNode, c.NewID, d.key)}
		if err := s.open(ctx, m, v, t.node, m.nodeOf(d.volume)); err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
		targets = append(targets, t)
	}
	hold := func() (end func()) { return freeze(ctx, c.from, c.process, c.logf) }
	return m.backup(ctx, targets, hold, c.logf)
}

// emptyLike allocates a volume as large as another one, on a storage, "" for its own.
func (s *Service) emptyLike(ctx context.Context, volume, to string, a storage.Allocation) (storage.Volume, error) {
	size, err := s.sizeNow(ctx, volume)
	if err != nil {
		return storage.Volume{}, err
	}
	drv, err := s.Storage(cmp.Or(to, storageOf(volume)))
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Format == "" {
		a.Format = storage.FormatOn(drv, storage.FormatOf(volume, storage.Raw))
	}
	a.Size = size
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	return drv.Allocate(ctx, a)
}

// open has a running QEMU open a volume as a block node of the length of another one: QEMU copies to no other, and a volume may be longer than what the guest sees.
func (s *Service) open(ctx context.Context, m machine, v storage.Volume, node, like string) error {
	drv, err := s.Storage(storageOf(v.ID))
	if err != nil {
		return err
	}
	path, format, err := drv.File(ctx, v.ID)
	if err != nil {
		return err
	}
	conn, err := m.QMP(ctx)
	if err != nil {
		return err
	}
	size, err := qemu.NodeSize(ctx, conn, like)
	if err != nil {
		return err
	}
	file := append(qemu.ImageFile(path), qemu.Option{Name: "discard", Value: "unmap"})
	image := map[string]any{"driver": string(format), "file": file, "discard": "unmap"}
	return m.Plug(ctx, "blockdev-add", map[string]any{"driver": "raw", "node-name": node, "size": size, "file": image, "discard": "unmap"})
}

// cloneNode begins the names of the block nodes and jobs that fill a clone.
const cloneNode = "clone-"

// dropClones ends the copies for clones that are under way, and closes their volumes. It may be called again.
func (m machine) dropClones(ctx context.Context) error {
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), snapTimeout)
	defer stop()
	jobs, err := m.jobs(ctx)
	if err != nil {
		return err
	}
	for _, job := range jobs {
		if strings.HasPrefix(job, cloneNode) {
			if err := m.cancel(ctx, job); err != nil {
				return err
			}
		}
	}
	var nodes []struct {
		Name string `json:"node-name"`
	}
	if err := m.do(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes); err != nil {
		return err
	}
	for _, n := range nodes {
		if strings.HasPrefix(n.Name, cloneNode) {
			if err := m.do(ctx, "blockdev-del", map[string]string{"node-name": n.Name}, nil); err != nil {
				return err
			}
		}
	}
	return m.NoteCloned(false)
}

// jobs names the block jobs of a machine.
func (m machine) jobs(ctx context.Context) (names []string, err error) {
	var all []struct {
		Device string `json:"device"`
	}
	err = m.do(ctx, "query-block-jobs", nil, &all)
	for _, j := range all {
		names = append(names, j.Device)
	}
	return names, err
}

// backup fills all targets with their disks as they are at its beginning; hold keeps the guest's file systems whole meanwhile.
func (m machine) backup(ctx context.Context, all []target, hold func() (end func()), logf Logf) error {
	conn, err := m.QMP(ctx)
	if err != nil {
		return err
	}
	listening, stop := context.WithCancel(ctx)
	defer stop()
	events := conn.Subscribe(listening)
	running := map[string]disk{}
	var actions []any
	for _, t := range all {
		running[t.node] = t.disk
		actions = append(actions, map[string]any{"type": "blockdev-backup", "data": map[string]string{
			"job-id": t.node, "device": m.nodeOf(t.disk.volume), "target": t.node, "sync": "full",
		}})
	}
	end := hold()
	err = m.do(ctx, "transaction", map[string]any{"actions": actions}, nil)
	end()
	if err != nil {
		return err
	}
	var errs []error
	for len(running) > 0 {
		select {
		case <-ctx.Done():
			for job := range running {
				errs = append(errs, m.cancel(ctx, job))
			}
			return errors.Join(append(errs, ctx.Err())...)
		case ev, ok := <-events:
			if !ok {
				return errors.Join(append(errs, conn.Err())...)
			}
			var e jobEvent
			_ = json.Unmarshal(ev.Data, &e) // an event without a device is none of a job
			d, ours := running[e.Device]
			if !ours || ev.Name != "BLOCK_JOB_COMPLETED" && ev.Name != "BLOCK_JOB_CANCELLED" {
				continue
			}
			delete(running, e.Device)
			if e.Error != "" || ev.Name == "BLOCK_JOB_CANCELLED" {
				errs = append(errs, fmt.Errorf("%s: copy failed: %s", d.key, e.Error))
				continue
			}
			logf("%s: %s copied", d.key, units.FormatBytes(e.Length))
		}
	}
	return errors.Join(errs...)
}

// jobEvent is what QEMU says of a block job.
type jobEvent struct {
	Device string `json:"device"`
	Length int64  `json:"len"`
	Error  string `json:"error"`
}

// cancel ends a block job and returns when it is gone.
func (m machine) cancel(ctx context.Context, job string) error {
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), quick)
	defer stop()
	_ = m.do(ctx, "block-job-cancel", map[string]any{"device": job, "force": true}, nil) // it may have ended by itself
	for {
		if all, err := m.jobs(ctx); err != nil || !slices.Contains(all, job) {
			return err
		}
		if err := sleep(ctx, pollPace); err != nil {
			return err
		}
	}
}
