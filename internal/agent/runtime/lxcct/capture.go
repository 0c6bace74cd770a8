package lxcct

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
)

const (
	// frozenTimeout bounds the time for which a container's file systems stay frozen.
	frozenTimeout = time.Minute
	// releaseTimeout bounds the end of a capture. HA waits 30 seconds for an interrupted backup.
	releaseTimeout = 20 * time.Second
)

// Capturer provides a container's volumes, as of one instant, for a backup.
type Capturer struct {
	Disks   Disks
	Scratch capture.Scratch
	// Idle implements the checks for reading volumes that are not being written, which are the same as for a stopped
	// VM.
	Idle disks.VMCapturer
}

var _ capture.Capturer = Capturer{}

// session is a capture in progress.
type session struct {
	Capturer
	capture.Request
	result capture.Capture
	// container is nil if the container is stopped.
	container *Container
	// live has the volumes that the storage daemon writes. It is nil if there are none.
	live   *capture.Live
	direct *directCapture
	// unmount is nil unless the volumes are mounted as a file tree for an archive.
	unmount func()
}

// Begin implements capture.Capturer.
func (c Capturer) Begin(ctx context.Context, r capture.Request) (*capture.Capture, error) {
	if err := c.Disks.Processes.Unknown(r.ID); err != nil {
		return nil, err
	}
	s := &session{Capturer: c, Request: r, container: Of(c.Disks.Processes.Get(r.ID))}
	s.direct = newDirectCapture(r.Track)
	s.result = capture.Capture{
		Exports: map[string]backup.Export{}, ImageSizes: map[string]int64{}, Check: s.check, End: s.end,
		Aborted: s.direct.aborted.Done(),
	}
	if err := s.begin(ctx); err != nil {
		return nil, errors.Join(err, s.end(ctx, false))
	}
	return &s.result, nil
}

func (s *session) begin(ctx context.Context) error {
	volumes, err := s.volumes(ctx)
	if err != nil {
		return err
	}
	written, err := s.openView(ctx, volumes)
	if err != nil {
		return err
	}
	if s.live == nil && (s.container == nil || len(s.direct.volumes) == 0) {
		s.result.Confirm = s.Idle.ConfirmIdle(s.ID)
	}
	if len(s.direct.volumes) == 0 {
		return s.export(ctx, volumes, written)
	}
	s.result.Complete = func(ctx context.Context) error {
		return s.export(backup.WithLog(ctx, s.Logf), volumes, written)
	}
	return nil
}

// export puts the captured volumes into the result. written are the keys of those in s.live.
func (s *session) export(ctx context.Context, volumes []lxc.TreeVolume, written []string) (err error) {
	for i, v := range volumes {
		disk := backup.Disk{Device: v.Key}
		export := backup.Export{Path: v.Image.Path, Format: string(v.Image.Format), NoLock: s.Idle.Managed(s.ID)}
		if at := slices.Index(written, v.Key); at >= 0 {
			if disk, export, err = s.live.Export(at, v.Key); err != nil {
				return err
			}
		} else if direct := s.direct.volumes[v.Key]; direct != nil {
			if disk.Mark, export, err = direct.export(ctx); err != nil {
				return fmt.Errorf("%s: %w", v.Key, err)
			}
			volumes[i].Image.Path = export.Path
			if v.Image.IsSubvolume() {
				if s.result.ImageSizes[v.Key], err = lxc.ImageSizeFor(ctx, export.Path); err != nil {
					return fmt.Errorf("%s: %w", v.Key, err)
				}
			}
		}
		if volumes[i].Socket, volumes[i].Export = export.Socket, export.Name; !s.Tree {
			s.result.Disks, s.result.Exports[v.Key] = append(s.result.Disks, disk), export
		}
	}
	if !s.Tree {
		return nil
	}
	ids, err := idMapOf(s.Config.Container())
	if err != nil {
		return err
	}
	root, unmount, err := mountView(ctx, s.Disks.Paths.QEMURun(), volumes, ids)
	if err != nil {
		return s.check(ctx, err)
	}
	s.result.Tree, s.unmount = &backup.Tree{Root: root}, unmount
	return nil
}

// volumes lists what the backup contains, starting with the root file system.
func (s *session) volumes(ctx context.Context) (all []lxc.TreeVolume, err error) {
	for _, m := range s.Config.Container().Mounts {
		if !s.includes(m.Volume) {
			continue
		}
		v := lxc.TreeVolume{Key: m.Key, Path: m.Path}
		if v.Image, err = s.Disks.image(ctx, m.Volume); err != nil {
			return nil, fmt.Errorf("%s: %w", m.Key, err)
		}
		all = append(all, v)
	}
	if len(all) == 0 || all[0].Key != "rootfs" {
		return nil, model.Invalidf("rootfs", "CT %s has no root volume to back up", s.ID)
	}
	return all, nil
}

func (s *session) includes(volume string) bool {
	for _, d := range s.Config.BackupDisks() {
		if d.Volume == volume {
			return true
		}
	}
	return false
}

// openView starts a point-in-time view of the volumes that can change meanwhile: those that the running container
// writes, and subvolumes, which other containers may share. It returns the keys of those in s.live.
func (s *session) openView(ctx context.Context, volumes []lxc.TreeVolume) (keys []string, err error) {
	if s.container != nil {
		if err := s.container.CheckListed(s.Config.Container().Mounts); err != nil {
			return nil, err
		}
	}
	served, err := s.prepareDirect(volumes)
	if err != nil {
		return nil, err
	}
	if s.container == nil || len(served)+len(s.direct.volumes) == 0 {
		return nil, s.direct.take(ctx)
	}
	if s.Pause {
		s.Logf("the container is not suspended: freezing its file systems for an instant gives the same result")
	}
	s.direct.watch(s.container)
	quiesce := func(begin func(context.Context) error) error {
		return s.whileFrozen(ctx, func(ctx context.Context) error {
			if err := s.direct.take(ctx); err != nil {
				return err
			}
			return begin(ctx)
		})
	}
	if len(served) == 0 {
		return nil, quiesce(func(context.Context) error { return nil })
	}
	for _, m := range served {
		keys = append(keys, m.Key)
	}
	return keys, s.openLive(ctx, served, quiesce)
}

// prepareDirect adds volumes to s.direct, and returns those that the storage daemon writes instead.
func (s *session) prepareDirect(volumes []lxc.TreeVolume) (served []lxc.Mount, err error) {
	for _, v := range volumes {
		configured, _ := find(s.Config.Container().Mounts, func(m pveconf.Mount) bool { return m.Key == v.Key })
		var m lxc.Mount // zero unless the running container has the volume
		if s.container != nil {
			m = s.container.mount(v.Key)
		}
		switch {
		case v.Image.IsSubvolume() || m.Direct && m.Gauge != nil:
			views, err := s.Disks.views(s.ID, s.container, configured.Volume)
			if err != nil {
				return nil, err
			}
			s.direct.addView(v.Key, views)
		case m.Bind() || m.ReadOnly:
		case m.Direct:
			if err := s.direct.addClone(s.container, m); err != nil {
				return nil, err
			}
		default:
			served = append(served, m)
		}
	}
	return served, nil
}

// openLive starts the view of the volumes that the storage daemon serves. quiesce is as for dirty.Open.
func (s *session) openLive(
	ctx context.Context, served []lxc.Mount, quiesce func(func(context.Context) error) error,
) error {
	space, err := s.Scratch.Reserve(ctx, s.ID, s.Fleecing, s.Logf)
	if err != nil {
		return err
	}
	var all []dirty.Disk
	for _, m := range served {
		d := s.container.disk(m)
		d.Scratch = space.For(m.Volume)
		all = append(all, d)
	}
	// scheduled replication does not use qemu-storage-daemon, so the view need not wait for it
	syncs := new(arbiter.Disks)
	if all := s.Idle.Disks; all.Synchronous != nil && all.Synchronous.Replicates(s.ID) {
		syncs = all.Arbiters.Of(s.ID)
	}
	view, err := dirty.Open(ctx, syncs, all, s.Track, quiesce)
	if err != nil {
		return err
	}
	s.live = capture.Watch(ctx, view, space)
	return nil
}

func (s *session) whileFrozen(ctx context.Context, f func(context.Context) error) error {
	writing, cancel := capture.WithWritebackTimeout(ctx, func(context.Context) int64 {
		return s.container.BytesWritten()
	})
	defer cancel()
	s.container.SyncFilesystems(writing) // syncing first shortens the freeze
	start := time.Now()
	if err := s.container.FreezeFilesystems(writing); err != nil {
		return err
	}
	short, cancel := context.WithTimeout(ctx, frozenTimeout)
	defer cancel()
	if err := errors.Join(f(short), s.container.ThawFilesystems(context.WithoutCancel(ctx))); err != nil {
		return err
	}
	s.Logf("the file systems were frozen for %s", time.Since(start).Round(time.Millisecond))
	return nil
}

// check implements capture.Capture.Check.
func (s *session) check(ctx context.Context, err error) error {
	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case s.direct.aborted.Err() != nil:
		return context.Cause(s.direct.aborted)
	case s.live == nil:
		return err
	case !s.container.Running():
		return model.Errorf(model.ErrUnavailable, "CT %s stopped during the backup; repeat the backup", s.ID)
	}
	return s.live.Explain(ctx, err)
}

// end implements capture.Capture.End.
func (s *session) end(ctx context.Context, stored bool) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if s.unmount != nil {
		s.unmount()
	}
	direct := s.direct.end(ctx, stored && s.container != nil && s.container.Running())
	if s.live != nil {
		if err := s.live.End(ctx, stored); err != nil && s.container.Running() {
			return errors.Join(direct, err)
		}
	}
	return errors.Join(direct, s.release(ctx, s.ID))
}

// Release implements capture.Capturer. After a crash of the agent (the per-node daemon), the mounts of a file tree are
// already gone, and the restarted agent has thawed the container when it reattached to it.
func (c Capturer) Release(ctx context.Context, id model.VMID) error {
	if err := c.release(ctx, id); err != nil {
		return err
	}
	if ct := Of(c.Disks.Processes.Get(id)); ct != nil { // otherwise its next start deletes the views
		ct.deleteViews(ctx, ct.Spec().Mounts, dirty.Views.IsOfBackup)
	}
	return nil
}

// release ends what the storage daemon does for a capture.
func (c Capturer) release(ctx context.Context, id model.VMID) error {
	if err := c.Disks.Processes.Unknown(id); err != nil {
		return err
	}
	if ct := Of(c.Disks.Processes.Get(id)); ct != nil {
		var all []dirty.Disk
		for _, m := range ct.servedMounts() {
			all = append(all, ct.disk(m))
		}
		if err := errors.Join(ct.ThawFilesystems(ctx), dirty.Release(ctx, all)); err != nil && ct.Running() {
			return err
		}
	}
	return c.Scratch.Free(ctx, id)
}

// mountView keeps the tree of volumes mounted until unmount is called.
func mountView(
	ctx context.Context, dir string, volumes []lxc.TreeVolume, ids lxc.IDMap,
) (root *os.File, unmount func(), err error) {
	mountCtx, kill := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, kill)()
	mounted, release, ended := make(chan *os.File), make(chan struct{}), make(chan error, 1)
	go func() {
		defer kill()
		ended <- lxc.ViewTree(mountCtx, dir, volumes, ids, func(root *os.File) error {
			mounted <- root
			<-release
			return nil
		})
	}()
	select {
	case err := <-ended:
		return nil, nil, err
	case root = <-mounted:
	}
	return root, sync.OnceFunc(func() {
		// A reader that hangs on its backup target keeps the tree busy. The mounts then disappear when that reader
		// exits.
		const unmountTimeout = 2 * time.Second
		close(release)
		defer time.AfterFunc(unmountTimeout, kill).Stop()
		<-ended //nolint:errcheck // nothing was written, so no error matters
	}), nil
}

// servedMounts lists the volumes that the storage daemon writes.
func (c *Container) servedMounts() []lxc.Mount {
	return slices.DeleteFunc(slices.Clone(c.Spec().Mounts), func(m lxc.Mount) bool {
		return m.Bind() || m.ReadOnly || m.Direct
	})
}

// disk describes a writable volume to package dirty.
func (c *Container) disk(m lxc.Mount) dirty.Disk {
	return dirty.Disk{
		QEMU: storageDaemon{diskContainer{c}}, Device: m.Key, Node: m.Node(), Child: lxc.ImageNode(m.Key),
		SetChild: func(ctx context.Context, node string) error { return c.Redirect(ctx, m.Key, node) },
		Socket:   c.NBDSocket(),
	}
}

// storageDaemon implements dirty.QEMU for a container's qemu-storage-daemon. That daemon runs as root, so it can open
// files and sockets itself and needs no passed descriptors.
type storageDaemon struct{ diskContainer }

func (d storageDaemon) Plug(ctx context.Context, command string, args any) error {
	return d.Execute(ctx, command, args, nil)
}
