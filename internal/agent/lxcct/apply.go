package lxcct

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
)

// Apply gives a running container the values that conf has for keys, as far as it can take them without a restart:
// limits, the console mode, and a NIC's bridge, VLANs, rate, firewall flag and link state. It returns the keys that are
// in effect, also together with an error.
func (s *Service) Apply(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, keys []string,
) (applied []string, err error) {
	c := Of(s.Processes.Get(id))
	if c == nil {
		return nil, nil
	}
	for _, key := range keys {
		var done bool
		var failed error
		if family, _, _ := pveconf.SplitIndex(key); family == "net" {
			done, failed = s.applyNIC(ctx, c, conf, key)
		} else {
			done, failed = s.applySetting(c, conf, key)
		}
		if err = errors.Join(err, failed); done && failed == nil {
			applied = append(applied, key)
		}
	}
	return applied, err
}

func (s *Service) applySetting(c *Container, conf *pveconf.Guest, key string) (done bool, err error) {
	spec, want := c.Spec(), limitsOf(conf)
	next := spec.Limits
	switch key {
	case "cmode": // it is read when a console is opened
		return true, nil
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
	default:
		return false, nil
	}
	if next.MemoryMiB > spec.Limits.MemoryMiB {
		release, err := s.Memory.Admit(spec.VMID, next.MemoryMiB)
		if err != nil {
			return false, model.Errorf(model.ErrBusy, "%v", err)
		}
		defer release()
	}
	missing, err := c.SetLimits(next)
	if slices.Contains(missing, key) {
		s.Runtime.Log.Warn("cgroup controllers are missing for a container's limits", "vmid", spec.VMID,
			"limits", strings.Join(missing, ","))
	}
	return true, err
}

func (s *Service) applyNIC(ctx context.Context, c *Container, conf *pveconf.Guest, key string) (done bool, err error) {
	spec, nics := c.Spec(), conf.Container().NICs
	i := slices.IndexFunc(nics, func(n pveconf.ContainerNIC) bool { return n.Key == key })
	if i < 0 {
		return false, nil
	}
	want, err := nicOf(spec.VMID, nics[i])
	if err == nil {
		err = s.Runtime.checkBridge(ctx, nics[i])
	}
	if err != nil {
		return false, err
	}
	for _, has := range spec.NICs {
		if has.Key != key || has.Name != want.Name || has.MAC != want.MAC || has.Setup != want.Setup {
			continue
		}
		if err := network.ConnectVeth(ctx, vethOf(has, nics[i])); err != nil {
			return false, fmt.Errorf("%s: %w", key, err)
		}
		return true, nil
	}
	return false, nil
}
