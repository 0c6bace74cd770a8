//go:build lab

package labtest

import (
	"context"
	"errors"
	"syscall"

	"sauh.dev/sauh/internal/lab"
)

func (r *testLab) partition(p lab.Partition) {
	r.t.Helper()
	if err := r.Partition(r.t.Context(), p); err != nil {
		r.t.Fatal(err)
	}
}

// pause sends SIGSTOP to a node's service, which stays stopped until Repair. The service need not be running, because
// the node may be rebooting.
func (r *testLab) pause(node, unit string) {
	pids, err := r.unitPIDs(node, unit)
	if err != nil || len(pids) == 0 || syscall.Kill(pids[0], syscall.SIGSTOP) != nil {
		r.t.Logf("%s of %s is not running", unit, node)
		return
	}
	r.stopped = append(r.stopped, pids[0])
}

// Repair undoes every fault.
func (r *testLab) Repair() {
	for _, pid := range r.stopped {
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}
	r.stopped = nil
	ctx := context.Background()
	err := r.Heal(ctx)
	for _, n := range r.names {
		err = errors.Join(err, r.Link(ctx, n, lab.AllNetworks, true))
		_, perr := r.Power(ctx, n, lab.PowerOn)
		err = errors.Join(err, perr)
	}
	if err != nil {
		r.t.Error(err)
	}
}
