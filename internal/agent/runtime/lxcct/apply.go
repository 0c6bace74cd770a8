package lxcct

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
)

// Apply applies the pending values of keys in conf to a running container, as far as possible without a restart. It
// returns the applied keys, even with an error. The caller holds the guest's lock.
func (s *Service) Apply(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, keys []string,
) (applied []string, err error) {
	c := Of(s.Processes.Get(id))
	if c == nil {
		return nil, nil
	}
	for _, key := range inOrder(conf, keys) {
		next := conf.Clone()
		if _, bad := pending.Apply(next, key); bad != nil {
			return applied, errors.Join(err, bad)
		}
		step, _ := s.plan(c, next, key)
		if step == nil {
			continue
		}
		if failed := step(ctx); failed != nil {
			err = errors.Join(err, fmt.Errorf("the change to %s is pending until the next start: %w", key, failed))
		} else {
			applied, conf = append(applied, key), next
		}
	}
	return applied, err
}

// inOrder sorts keys so that deletions come first, and a mount point before those inside it.
func inOrder(conf *pveconf.Guest, keys []string) []string {
	changes, _ := conf.Pending() // the caller has already parsed the pending section
	rank := func(key string) string {
		value, _ := changes.Set.Get(key)
		if m, err := pveconf.ParseMount(key, value); pveconf.IsMountKey(key) && err == nil {
			return m.Path
		}
		return value
	}
	return slices.SortedFunc(slices.Values(keys), func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
}

// PendingReason returns why the pending change of a key cannot be applied to a running container, or "" if the key is
// read only at the start.
func (s *Service) PendingReason(id model.VMID, conf *pveconf.Guest, key string) string {
	c, next := Of(s.Processes.Get(id)), conf.Clone()
	if _, err := pending.Apply(next, key); c == nil || err != nil {
		return ""
	}
	_, why := s.plan(c, next, key)
	return why
}

// step changes a running container. It is idempotent.
type step func(context.Context) error

func nothingToDo(context.Context) error { return nil }

// plan returns the step that applies the value of key in conf to a running container, or else the reason why there is
// none.
func (s *Service) plan(c *Container, conf *pveconf.Guest, key string) (_ step, why string) {
	family, _, _ := pveconf.SplitIndex(key)
	switch key {
	case "cmode": // it is read when a console is opened
		return nothingToDo, ""
	case "memory", "swap", "cores", "cpulimit", "cpuunits":
		return func(context.Context) error { return s.setLimit(c, limitsOf(conf), key) }, ""
	}
	if family != "net" && family != "dev" && key != "hostname" && !pveconf.IsMountKey(key) {
		return nil, ""
	}
	has := c.Spec()
	want, err := specOf(has.VMID, conf, has.RunDir)
	switch {
	case err != nil: // the value may be valid only together with another pending change
		return nil, err.Error()
	case family == "net":
		return s.planNIC(c, want, s.Runtime.settings(conf), key)
	case family == "dev":
		return planDevice(c, want, key)
	case key == "hostname":
		return func(context.Context) error {
			return errors.Join(c.SetHostname(want.Hostname), c.writeNetwork(want, s.Runtime.settings(conf), false))
		}, ""
	}
	return s.planMount(c, want, conf, key)
}

func (s *Service) setLimit(c *Container, want lxc.Limits, key string) error {
	spec := c.Spec()
	next := spec.Limits
	switch key {
	case "memory":
		next.MemoryMiB = want.MemoryMiB
	case "swap":
		next.SwapMiB = want.SwapMiB
	case "cores":
		next.Cores = want.Cores
	case "cpulimit":
		next.CPULimit = want.CPULimit
	case "cpuunits":
		next.CPUUnits = want.CPUUnits
	}
	if next.MemoryMiB > spec.Limits.MemoryMiB {
		release, err := s.Memory.Admit(spec.VMID, next.MemoryMiB)
		if err != nil {
			return model.Errorf(model.ErrBusy, "%v", err)
		}
		defer release()
	}
	missing, err := c.SetLimits(next)
	if slices.Contains(missing, key) {
		s.Runtime.Log.Warn("cgroup controllers are missing for a container's limits", "vmid", spec.VMID,
			"limits", strings.Join(missing, ","))
	}
	return err
}

// find returns the first element that matches.
func find[T any](all []T, matches func(T) bool) (t T, ok bool) {
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return all[i], true
	}
	return t, false
}

func planDevice(c *Container, want lxc.Spec, key string) (_ step, why string) {
	hasKey := func(d pveconf.Device) bool { return d.Key == key }
	old, had := find(c.Spec().Devices, hasKey)
	d, _ := find(want.Devices, hasKey)
	switch {
	case old == d:
		return nothingToDo, ""
	case had:
		return nil, "a running container cannot release a device"
	}
	return func(context.Context) error { return c.AddDevice(d) }, ""
}

func (s *Service) planMount(c *Container, want lxc.Spec, conf *pveconf.Guest, key string) (_ step, why string) {
	has := c.Spec()
	hasKey := func(m lxc.Mount) bool { return m.Key == key }
	old, had := find(has.Mounts, hasKey)
	m, wanted := find(want.Mounts, hasKey)
	old.Image, old.Direct, old.Gauge = m.Image, m.Direct, m.Gauge
	same := reflect.DeepEqual(old, m) // only options such as backup have changed
	other, conflicts := find(has.Mounts, func(o lxc.Mount) bool {
		return strings.HasPrefix(o.Path+"/", m.Path+"/") || o.Volume == m.Volume && !m.Bind()
	})
	switch {
	case had && !same:
		return nil, "a running container cannot release or change a mount point"
	case !m.Bind() && s.Replicates(has.VMID):
		return nil, "the container is replicated synchronously"
	case had || !wanted:
		return nothingToDo, ""
	case conflicts:
		return nil, other.Key + " has the same volume, or is mounted at or below " + m.Path
	case m.Quota:
		return nil, "quotas are set up at the start"
	}
	return func(ctx context.Context) error { return s.addMount(ctx, c, m, conf) }, ""
}

func (s *Service) addMount(ctx context.Context, c *Container, m lxc.Mount, conf *pveconf.Guest) error {
	id, mounts := c.Spec().VMID, []lxc.Mount{m}
	set, err := s.Storages.Read(ctx)
	if err != nil {
		return err
	}
	if err := resolveVolumes(ctx, lxc.Spec{Mounts: mounts}, set); err != nil {
		return err
	}
	if !m.Bind() {
		if err := s.Admit(ctx, conf, set); err != nil {
			return err
		}
	}
	// an HA-managed container's storages must be registered with the guard (the node's self-fencing daemon) before it
	// writes to them
	if !m.Bind() && s.Protector.Guards(id) {
		if err := s.Protector.Protect(ctx, id, conf, set, s.Protector.Term()); err != nil {
			return err
		}
	}
	return c.AddMount(ctx, mounts[0])
}
