package lifecycle_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

const otherKind = model.CT

// fakeRuntime is the runtime, the plan and the instance of one guest that is not a virtual machine. The tests check
// that it, too, is registered with the guard (the node's self-fencing daemon) if it is HA-managed.
type fakeRuntime struct {
	guest.Instance // nil: the test needs only the methods below
	record         func(string)
	done           chan struct{}
}

func (o *fakeRuntime) Kind() model.GuestKind       { return otherKind }
func (o *fakeRuntime) Ready(context.Context) error { return nil }
func (o *fakeRuntime) List() ([]model.VMID, error) { return nil, nil }
func (o *fakeRuntime) MemoryMiB() int64            { return 32 }
func (o *fakeRuntime) Notes() []string             { return nil }
func (o *fakeRuntime) Check() error                { return nil }
func (o *fakeRuntime) Info() guest.Info            { return guest.Info{MemoryMiB: 32} }
func (o *fakeRuntime) Done() <-chan struct{}       { return o.done }

func (o *fakeRuntime) Adopt(context.Context, model.VMID) (*guest.Process, error) {
	return nil, model.ErrNotFound
}

func (o *fakeRuntime) Plan(
	context.Context, model.VMID, *pveconf.Guest, storages.Set, *pveconf.SavedMemory,
) (guest.Plan, error) {
	return o, nil
}

func (o *fakeRuntime) Start(context.Context, sys.Cgroup, guest.Logf) (*guest.Process, error) {
	o.record("runtime start")
	return guest.NewProcess(o, false), nil
}

func (o *fakeRuntime) Stop(context.Context, time.Duration) error {
	close(o.done)
	return nil
}

func (o *fakeRuntime) Cleanup(context.Context) error {
	o.record("runtime cleanup")
	return nil
}

func TestNonQEMURuntimeGetsSameOwnershipLeaseAndGuardChecks(t *testing.T) {
	n, _, calls := agenttest.NewStartNode(t)
	n.Member.Starter.Runtimes = []guest.Runtime{
		n.Member.Runtime, &fakeRuntime{record: calls.Record, done: make(chan struct{})},
	}
	n.Put(state.HAResourcesKey, "ct: 200\n")

	n.Put(otherKind.ConfigKey("n2", 200), "memory: 32\n")
	if err := n.Start(200); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("start of another node's guest: got %v, want not found", err)
	}
	n.Delete(otherKind.ConfigKey("n2", 200))
	n.Put(otherKind.ConfigKey("n1", 200), "memory: 32\n")
	if err := n.Start(200); !errors.Is(err, model.ErrNoQuorum) {
		t.Errorf("start without a lease: got %v, want no quorum", err)
	}
	if got := calls.Take(); len(got) > 0 {
		t.Errorf("the refused starts made the calls %q", got)
	}

	n.SetEpoch(3)
	testutil.Must(t, n.Start(200))
	p := n.Member.Processes.Get(200)
	testutil.Must(t, p.StopNow(t.Context()))
	testutil.Must(t, p.WaitCleaned(t.Context()))
	want := []string{"guard protect", "write protected/200", "runtime start", "guard unprotect", "runtime cleanup"}
	if diff := cmp.Diff(want, calls.Take()); diff != "" {
		t.Errorf("order of the calls (-want +got):\n%s", diff)
	}
}

func TestHAGuestWithHostDeviceStartsWithoutTheGuard(t *testing.T) {
	n, _, calls := agenttest.NewStartNode(t)
	n.Member.Starter.Runtimes = []guest.Runtime{&fakeRuntime{record: calls.Record, done: make(chan struct{})}}
	n.Put(state.HAResourcesKey, "ct: 200\n")
	n.Put(otherKind.ConfigKey("n1", 200), "memory: 32\ndev0: /dev/sdb\n")
	n.SetEpoch(3)
	testutil.Must(t, n.Start(200))
	if diff := cmp.Diff([]string{"runtime start"}, calls.Take()); diff != "" {
		t.Errorf("calls (-want +got):\n%s", diff)
	}
	p := n.Member.Processes.Get(200)
	testutil.Must(t, p.StopNow(t.Context()))
	testutil.Must(t, p.WaitCleaned(t.Context()))
}
