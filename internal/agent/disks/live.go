package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/core/pveconf"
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
	name    string // of the only new volume; "" for the next free disk name
	from    *pveconf.Guest
	process Process
	note    func(disk, storage.Volume) error // puts a volume into the clone's file
	logf    Logf
}

// copyLive copies disks of a guest that runs, as they all are at the end of the copy.
func (s *Service) copyLive(ctx context.Context, all []disk, c liveCopy) (err error) {
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := storage.WhileAdvancing(ctx, copyPatience)
	defer cancel()
	m := machine{c.process}
	if err := m.NoteCloned(true); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.dropClones(ctx)) }()
	var targets []target
	for _, d := range all {
		a := storage.Allocation{VMID: c.NewID, Name: c.name, Format: s.formatOn(d, c.Storage, c.Format, c.logf)}
		v, err := s.emptyLike(ctx, d.volume, c.Storage, a)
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
	return m.mirror(ctx, targets, hold, c.logf)
}

// emptyLike allocates a volume as large as another one, on a storage, "" for its own.
func (s *Service) emptyLike(ctx context.Context, volume, to string, a storage.Allocation) (storage.Volume, error) {
	src, err := s.sourceNow(ctx, volume)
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
	a.Size, a.Data, a.Mirrored = src.Size, min(src.Used, src.Size), true
	ctx, cancel := storage.WhileAdvancing(ctx, quick)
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
