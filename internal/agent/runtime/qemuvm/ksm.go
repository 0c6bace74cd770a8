package qemuvm

import (
	"context"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/vm/qemu"
)

// unmergeRetry is how often a node without enough memory tries again to exclude a VM from KSM.
const unmergeRetry = time.Minute

// LeaveKSM excludes a running VM from KSM as soon as delegated reports that users have permissions on it or its pool.
// It returns when it has done so, or when ctx is done.
func (s *Runtime) LeaveKSM(ctx context.Context, id model.VMID, vm *VM, delegated func(model.VMID) bool) {
	if slices.Contains(vm.Spec().MachineOptions, qemu.NoMemoryMerging) {
		return
	}
	changed, stop := s.Roster.Cache.Subscribe(state.UserCfgKey)
	defer stop()
	for {
		var retry <-chan time.Time
		if delegated(id) {
			err := s.unmerge(ctx, vm)
			if err == nil || ctx.Err() != nil {
				return
			}
			s.Log.Warn("cannot take a user's VM out of KSM yet; migrate or restart it", "vmid", id, "err", err)
			retry = time.After(unmergeRetry)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-retry:
		}
	}
}

func (s *Runtime) unmerge(ctx context.Context, vm *VM) error {
	s.unmergeMu.Lock()
	defer s.unmergeMu.Unlock()
	_, available, err := hostinfo.Memory()
	if err != nil {
		return err
	}
	// unmerging could otherwise make the kernel kill a guest for lack of memory
	if merged := vm.KSMMergedBytes(); merged > available/2 {
		return fmt.Errorf("its merged pages need %s, and the node has %s available",
			units.FormatBytes(merged), units.FormatBytes(available))
	}
	return vm.DisableKSM(ctx)
}
