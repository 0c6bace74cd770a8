package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// DropMemory removes the keys of the saved memory state from a configuration, and returns them with their values.
func DropMemory(conf *pveconf.Guest) map[string]string {
	dropped := map[string]string{}
	for _, key := range []string{"vmstate", "runningmachine", "runningcpu", "running-nets-host-mtu"} {
		if value, ok := conf.Get(key); ok {
			dropped[key] = value
		}
		conf.Delete(key)
	}
	return dropped
}

// allocateMemoryVolume allocates the volume for a running guest's memory, and calls record to add it to the
// configuration.
func (s *Service) allocateMemoryVolume(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, p Process, name, where string, record func(
		*pveconf.Guest, pveconf.SavedMemory,
	) error,
) (pveconf.SavedMemory, error) {
	where = cmp.Or(where, s.memoryStorage(conf))
	if where == "" {
		return pveconf.SavedMemory{}, model.Invalidf("vmstatestorage",
			"guest %s has no disk on a storage; specify the storage for its memory state with vmstatestorage", id)
	}
	release, err := s.holdStorage(ctx, "saving of the memory of guest "+id.String(), where)
	if err != nil {
		return pveconf.SavedMemory{}, err
	}
	defer release()
	drv, err := s.Storage(where)
	if err != nil {
		return pveconf.SavedMemory{}, err
	}
	memory := p.Spec().MemoryMiB * units.MiB
	size := memoryVolumeSize(memory)
	sizes := func(context.Context) ([]int64, error) { return []int64{size}, nil }
	unreserve, err := s.reserve(ctx, quota.Change{ID: id, NewVolumes: sizes})
	if err != nil {
		return pveconf.SavedMemory{}, err
	}
	defer unreserve()
	a := storage.Allocation{VMID: id, Name: memoryName(id, name), Format: storage.Raw, Size: size, DataSize: memory}
	storage.Phase(ctx, model.PhaseAllocate)
	actx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	v, err := drv.Allocate(actx, a)
	if err != nil {
		return pveconf.SavedMemory{}, fmt.Errorf("create the memory state volume: %w", err)
	}
	if image, err := drv.Attach(actx, v.ID); err == nil && image.Kind == storage.KindClient {
		return pveconf.SavedMemory{}, errors.Join(s.delete(ctx, v.ID), model.Invalidf("vmstatestorage",
			"storage %s is not file-based and cannot hold the memory state; specify another storage with "+
				"vmstatestorage", where))
	}
	m := pveconf.SavedMemory{Volume: v.ID, Machine: p.Spec().Machine, CPU: p.Spec().CPU}
	err = s.Files.Edit(ctx, id, "record the memory state volume",
		func(conf *pveconf.Guest) error { return record(conf, m) })
	if err != nil {
		return pveconf.SavedMemory{}, errors.Join(err, s.delete(ctx, v.ID))
	}
	return m, nil
}

func memoryName(id model.VMID, name string) string { return fmt.Sprintf("vm-%s-state-%s", id, name) }

// memoryStorage returns the default storage for a memory state: vmstatestorage, or else a storage of the guest's disks,
// preferably a shared one.
func (s *Service) memoryStorage(conf *pveconf.Guest) string {
	if name, ok := conf.Get("vmstatestorage"); ok {
		return name
	}
	first, unusable := "", ""
	for _, d := range disksOf(conf) {
		name := storageOf(d.volume)
		drv, _ := s.Storage(name) // the caller reports an error
		if _, fileless := drv.(storage.Fileless); fileless {
			unusable = cmp.Or(unusable, name)
			continue
		}
		if s.Shared(name) {
			return name
		}
		first = cmp.Or(first, name)
	}
	return cmp.Or(first, unusable) // allocateMemoryVolume reports why that storage is unusable
}

// deleteMemory deletes the volume of a memory state. If the configuration does not name it yet, volume is "" and it is
// found by name.
func (s *Service) deleteMemory(ctx context.Context, id model.VMID, volume, name string) error {
	if volume != "" {
		return s.delete(ctx, volume)
	}
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	where := s.memoryStorage(conf)
	if where == "" {
		return nil
	}
	drv, err := s.Storage(where)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	all, err := drv.List(ctx)
	for _, v := range all {
		if own, _, _ := strings.Cut(storage.BaseName(v.ID), "."); v.VMID == id && own == memoryName(id, name) {
			err = errors.Join(err, s.delete(ctx, v.ID))
		}
	}
	return err
}

const (
	// liveRounds is how many rounds are saved while the guest runs. It is paused for the remaining memory.
	liveRounds = 4
	// downtimeLimitMS is the downtime limit in milliseconds, with which QEMU may finish earlier.
	downtimeLimitMS = 50
	// headerShare is the memory's size divided by the space for page headers: QEMU adds 8 bytes to each page of 4 KiB,
	// and two passes are written.
	headerShare = 256
	// memoryReserve is the part of a volume that is kept for the state of devices, and for what the guest writes until
	// a pause takes effect.
	memoryReserve = 400 * units.MiB
)

// memoryVolumeSize returns a size that fits the memory, the pages that the guest rewrites meanwhile, and the device
// state.
func memoryVolumeSize(memory int64) int64 {
	return storage.RoundUp(2*memory+memory/headerShare+500*units.MiB, units.MiB)
}

// mustPause reports whether the guest has to pause for the rest of a transfer into capacity bytes, 0 for no limit. A
// running guest may rewrite all its memory before the current pass ends, so that much must still fit after the pass.
func (t memoryTransfer) mustPause(capacity int64) bool {
	if t.RAM.Rounds >= liveRounds {
		return true
	}
	firstPass := t.RAM.Rounds <= 1 // the volume is sized for two passes
	return capacity > 0 && !firstPass && t.RAM.Transferred+t.RAM.Remaining+t.RAM.Total > capacity-memoryReserve
}

// capacityOf returns the size of a block device, and 0 for a file, which grows as needed.
func capacityOf(ctx context.Context, path string) (int64, error) {
	if info, err := os.Stat(path); err != nil || info.Mode()&os.ModeDevice == 0 {
		return 0, err
	}
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.Seek(0, io.SeekEnd)
}

// syncMemory makes a saved memory durable. QEMU leaves it in the page cache.
func (s *Service) syncMemory(ctx context.Context, m pveconf.SavedMemory) error {
	path, _, err := s.file(ctx, m.Volume)
	if err == nil {
		err = syncImage(ctx, path)
	}
	if err != nil {
		return fmt.Errorf("write the memory state to %s: %w", m.Volume, err)
	}
	return nil
}

// saveMemory writes a guest's memory to its volume, mostly while the guest runs. It calls whilePaused once the guest is
// paused, so that disk snapshots match the memory. After success, the guest stays paused. After an error, it runs
// unless it was paused before.
func (s *Service) saveMemory(
	ctx context.Context, p Process, wasPaused bool, to pveconf.SavedMemory, logf Logf,
	whilePaused func(context.Context) error,
) (err error) {
	m := machine{p}
	ctx, cancel := copyContext(ctx)
	defer cancel()
	path, _, err := s.file(ctx, to.Volume)
	if err != nil {
		return err
	}
	capacity, err := capacityOf(ctx, path)
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseSaveMemory)
	report := func(t memoryTransfer) error {
		storage.Progress(ctx, t.RAM.Transferred, t.RAM.Transferred+t.RAM.Remaining)
		return nil
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.restoreRunState(context.WithoutCancel(ctx), wasPaused))
		}
	}()
	if err := m.prepareSave(ctx); err != nil {
		return err
	}
	if err := m.beginTransfer(ctx, "migrate", path, os.O_WRONLY); err != nil {
		return err
	}
	stopped := wasPaused
	err = m.await(ctx, func(t memoryTransfer) error {
		if stopped || !t.mustPause(capacity) {
			return report(t)
		}
		stopped = true
		logf("guest memory changes faster than it can be saved; pausing the guest until the save completes")
		return m.do(ctx, "stop", nil, nil)
	}, "pre-switchover")
	if err != nil {
		return err
	}
	if err := whilePaused(ctx); err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseSaveMemory)
	if err := m.do(ctx, "migrate-continue", map[string]string{"state": "pre-switchover"}, nil); err != nil {
		return err
	}
	if err := m.await(ctx, report, "completed"); err != nil {
		return err
	}
	var t memoryTransfer
	if err := m.do(ctx, "query-migrate", nil, &t); err != nil {
		return err
	}
	storage.Progress(ctx, t.RAM.Transferred, t.RAM.Transferred)
	logf("saved %s of memory to %s", units.FormatBytes(t.RAM.Transferred), to.Volume)
	return m.setPauseBeforeSwitchover(ctx, false)
}

// beginTransfer starts to write the memory to path (migrate) or to read it from there (migrate-incoming). QEMU gets the
// file open if it cannot open it itself: before 8.2, or to write to a device, which it would try to truncate.
func (m machine) beginTransfer(ctx context.Context, command, path string, flag int) error {
	conn, err := m.QMP(ctx)
	if err != nil {
		return err
	}
	f, err := sys.OpenDisk(ctx, path, flag)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if conn.Version().AtLeast(8, 2) && (flag == os.O_RDONLY || st.Mode()&os.ModeDevice == 0) {
		addr := map[string]any{"transport": "file", "filename": path, "offset": 0}
		return m.Plug(ctx, command, map[string]any{
			"channels": []any{map[string]any{"channel-type": "main", "addr": addr}},
		})
	}
	const name = "sauh-memory"
	if err := conn.ExecuteWith(ctx, f, "getfd", map[string]string{"fdname": name}, nil); err != nil {
		return err
	}
	return m.do(ctx, command, map[string]string{"uri": "fd:" + name}, nil)
}

// Load loads a saved memory state into a QEMU that waits for an incoming migration. The guest stays paused.
func (s *Service) Load(ctx context.Context, p Process, from pveconf.SavedMemory, logf Logf) error {
	m := machine{p}
	ctx, cancel := copyContext(ctx)
	defer cancel()
	path, _, err := s.file(ctx, from.Volume)
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseRestore)
	defer storage.WatchProcess(ctx, p.PID())() // QEMU has no counters for what it loads
	if err := m.beginTransfer(ctx, "migrate-incoming", path, os.O_RDONLY); err != nil {
		return err
	}
	if err := m.await(ctx, func(memoryTransfer) error { return nil }, "completed"); err != nil {
		return fmt.Errorf("load the memory state from %s: %w", from.Volume, err)
	}
	logf("loaded the memory state from %s", from.Volume)
	return nil
}
