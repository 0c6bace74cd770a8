package lxcct

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// VolumesDeps are the dependencies of [Volumes].
type VolumesDeps struct {
	Containers *Service
	Storages   *storages.Service
	Tasks      guest.Tasks
	Editor     state.GuestEditor
	// Ended is closed when the node leaves its cluster or the agent (the per-node daemon) stops.
	Ended <-chan struct{}
	// WithDisks lets a function write to a stopped container's volumes under the conditions of a start; see
	// lifecycle.Starter.WithDisks.
	WithDisks func(context.Context, model.VMID, guest.Logf, func(guest.Ownership, sys.Cgroup) error) error
}

// Volumes mounts, trims, checks and measures the volumes of this node's containers.
type Volumes struct {
	VolumesDeps

	mu     sync.Mutex
	mounts map[model.VMID]*nodeMount
}

// NewVolumes returns a new [Volumes]. It starts nothing.
func NewVolumes(d VolumesDeps) *Volumes {
	return &Volumes{VolumesDeps: d, mounts: map[model.VMID]*nodeMount{}}
}

var _ api.ContainerVolumes = (*Volumes)(nil)

// volumeSet is a container's volumes and the means to access them.
type volumeSet struct {
	lxc.Maintenance
	mounts []lxc.Mount
	ids    lxc.IDMap
}

// inUse returns the volumes of a running container.
func (v *Volumes) inUse(c *Container) volumeSet {
	s := c.Spec()
	return volumeSet{lxc.Maintenance{Dir: v.Containers.Runtime.Paths.QEMURun(), Running: c.Process}, s.Mounts, s.IDMap}
}

// configured returns the volumes of a stopped container. Unlike a start, it tolerates errors in the other options.
func (v *Volumes) configured(ctx context.Context, conf *pveconf.Guest, set storages.Set) (s volumeSet, err error) {
	c := conf.Container()
	if len(c.Mounts) == 0 || c.Mounts[0].Key != "rootfs" {
		return s, model.Invalidf("rootfs", "the container has no root file system")
	}
	s.Dir = v.Containers.Runtime.Paths.QEMURun()
	for _, m := range c.Mounts {
		mount := lxc.Mount{Key: m.Key, Volume: m.Volume, Path: m.Path, ReadOnly: m.ReadOnly, IDs: m.IDs}
		if !m.Bind() {
			mount.Image.Path = m.Volume
			mount.ReadOnly = m.ReadOnly || conf.Template() || checkWritable(m) != nil
		}
		s.mounts = append(s.mounts, mount)
	}
	if s.ids, err = idMapOf(c); err != nil {
		return s, err
	}
	return s, resolveVolumes(ctx, lxc.Spec{Mounts: s.mounts}, set)
}

// withWritable calls f with volumes to which it may write. running is nil for a stopped container. The caller holds the
// container's lock.
func (v *Volumes) withWritable(
	ctx context.Context, id model.VMID, running *Container, logf guest.Logf, f func(volumeSet) error,
) error {
	if running != nil {
		return f(v.inUse(running))
	}
	return v.WithDisks(ctx, id, logf, func(o guest.Ownership, group sys.Cgroup) error {
		conf, err := o.Parse()
		if err != nil {
			return err
		}
		s, err := v.configured(ctx, conf, o.Storages)
		if err != nil {
			return err
		}
		s.Cgroup = group
		return f(s)
	})
}

// Space implements api.ContainerVolumes.
func (v *Volumes) Space(ctx context.Context, id model.VMID) ([]api.VolumeSpace, error) {
	c, err := v.Containers.find(id)
	if err != nil {
		return nil, err
	}
	if c != nil {
		return measure(ctx, v.inUse(c))
	}
	unlock, err := v.Tasks.Locks.TryLock(id, guest.LockDiskUsage)
	if err != nil {
		return nil, err
	}
	defer unlock()
	f, err := v.Containers.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	set, err := v.Storages.Cached()
	if err != nil {
		return nil, err
	}
	s, err := v.configured(ctx, f.Config, set)
	if err != nil {
		return nil, err
	}
	return measure(ctx, s)
}

func measure(ctx context.Context, s volumeSet) (all []api.VolumeSpace, err error) {
	for _, m := range s.mounts {
		fs, err := s.Space(ctx, m)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Key, err)
		}
		all = append(all, api.VolumeSpace{
			Key: m.Key, Volume: m.Volume, Path: m.Path, Total: fs.Total, Used: fs.Total - fs.Free,
			Available: fs.Available,
		})
	}
	return all, nil
}

// Trim implements api.ContainerVolumes.
func (v *Volumes) Trim(ctx context.Context, id model.VMID, rootOnly bool) (string, error) {
	if _, err := v.Containers.find(id); err != nil {
		return "", err
	}
	return v.Tasks.Start(ctx, "vzfstrim", id, "trim", func(ctx context.Context, t *task.Task) error {
		running, err := v.Containers.find(id)
		if err != nil {
			return err
		}
		return v.withWritable(ctx, id, running, t.Logf, func(s volumeSet) error {
			return s.trim(ctx, id, rootOnly, t.Logf)
		})
	})
}

// trim warns of each volume that ignores discards, and fails if all do.
func (s volumeSet) trim(ctx context.Context, id model.VMID, rootOnly bool, logf guest.Logf) error {
	var ignored []string
	effective := false
	for _, m := range s.mounts {
		if m.Bind() || m.ReadOnly || rootOnly && m.Key != "rootfs" {
			continue
		} else if m.Image.IsSubvolume() {
			effective = true
			logf("INFO: %s: a ZFS subvolume frees its space by itself", m.Path)
			continue
		}
		move := fmt.Sprintf("stop the container and run `sauh ct move-volume %s %s", id, m.Key)
		switch n, err := s.Trim(ctx, m); {
		case errors.Is(err, qemu.ErrDiscardUnsafe):
			ignored = append(ignored, fmt.Sprintf("%s: %v; run `sauh ct reboot %s`", m.Key, err, id))
		case errors.Is(err, qemu.ErrDiscardUnsupported), errors.Is(err, errors.ErrUnsupported):
			ignored = append(ignored, fmt.Sprintf("%s: the storage of %s does not support discards; to use another "+
				"one, %s --storage STORAGE --delete`", m.Key, m.Volume, move))
		case err != nil:
			return fmt.Errorf("trim %s: %w", m.Key, err)
		default:
			effective = true
			logf("INFO: %s: %s (%d bytes) trimmed", m.Path, units.FormatBytes(n), n)
		}
	}
	if !effective && len(ignored) > 0 {
		return model.Errorf(model.ErrInvalid, "a trim of container %s would free no space: %s", id,
			strings.Join(ignored, ". "))
	}
	for _, problem := range ignored {
		logf("WARN: %s", problem)
	}
	return nil
}

// Check implements api.ContainerVolumes.
func (v *Volumes) Check(ctx context.Context, id model.VMID, r api.FsckRequest) (string, error) {
	if c, err := v.Containers.find(id); err != nil {
		return "", err
	} else if c != nil {
		return "", model.Errorf(model.ErrBusy, "cannot check the volumes of container %s while it runs; shut it down "+
			"with `sauh ct shutdown %[1]s`", id)
	}
	key := cmp.Or(r.Volume, "rootfs")
	return v.Tasks.Start(ctx, "vzfsck", id, "file system check", func(ctx context.Context, t *task.Task) error {
		return v.withWritable(ctx, id, nil, t.Logf, func(s volumeSet) error {
			i := slices.IndexFunc(s.mounts, func(m lxc.Mount) bool { return m.Key == key })
			switch {
			case i < 0:
				return model.Invalidf("device", "container %s has no mount point %s; list them with `sauh ct df %[1]s`",
					id, key)
			case s.mounts[i].Bind():
				return model.Invalidf("device", "%s is a path of the node, not a volume", key)
			case s.mounts[i].ReadOnly:
				return model.Invalidf("device", "%s is read-only; remove ro=1, or check a full clone of a template",
					key)
			}
			output, err := s.Fsck(ctx, s.mounts[i], lxc.FsckOptions{Force: r.Force, Repair: r.Repair})
			for line := range strings.Lines(output) {
				if line = strings.TrimSpace(line); line != "" {
					t.Logf("INFO: %s", line)
				}
			}
			if errors.Is(err, model.ErrInvalid) && !r.Repair {
				return fmt.Errorf("%w; the remaining repairs can lose files, so clone the container first, "+
					"and then run `sauh ct fsck %s --device %s --repair`", err, id, key)
			}
			return err
		})
	})
}

// CPUSet implements api.Containers.
func (s *Service) CPUSet(_ context.Context, id model.VMID) ([]int, error) {
	c, err := s.find(id)
	if err != nil || c == nil {
		return nil, err
	}
	return c.CPUSet()
}
