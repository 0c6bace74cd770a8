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

// unmergeRetry is how often a node without enough memory tries again to take a VM out of KSM.
const unmergeRetry = time.Minute

// LeaveKSM takes a running VM out of KSM as soon as delegated reports that users were given it. It returns when that
// is done, or ctx is.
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
	s.unmerging.Lock()
	defer s.unmerging.Unlock()
	_, available, err := hostinfo.Memory()
	if err != nil {
		return err
	}
	if merged := vm.MergedBytes(); merged > available/2 { // the kernel would kill a guest for lack of memory
		return fmt.Errorf("its merged pages need %s, and the node has %s available",
			units.FormatBytes(merged), units.FormatBytes(available))
	}
	return vm.StopMerging(ctx)
}
