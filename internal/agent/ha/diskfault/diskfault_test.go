package diskfault_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/diskfault"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/volumeserver"
)

// testNode is a node with the containers 200 and 201. It records what the service does.
type testNode struct {
	running map[model.VMID]*guest.Process

	mu                          sync.Mutex
	faults                      []lxc.Fault
	managed, lostLocks, refuses bool
	calls                       []string
	posts                       []notify.Notification
}

func newTestNode(t *testing.T) *testNode {
	t.Helper()
	r := &testNode{
		running: map[model.VMID]*guest.Process{200: guest.NewProcess(nil, false), 201: guest.NewProcess(nil, false)},
	}
	read := func(flag *bool) (is bool) {
		r.with(func() { is = *flag })
		return is
	}
	s := diskfault.New(diskfault.Deps{
		Node: "n1", Log: slog.New(slog.DiscardHandler),
		Running: func() map[model.VMID]*guest.Process { return r.running },
		Post: func(_ context.Context, n notify.Notification) error {
			if read(&r.refuses) {
				return errors.New("no quorum")
			}
			r.with(func() { r.posts = append(r.posts, n) })
			return nil
		},
		NoSpace:      func(model.VMID) { r.call("no space") },
		StorageError: func(storage, guest, _ string) { r.call("error of " + storage + " for " + guest) },
		LostLocks:    func(int, string) bool { return read(&r.lostLocks) },
		KeptRunning:  func(model.VMID) bool { return read(&r.managed) },
		Restart: func(context.Context, model.VMID, *guest.Process, string) error {
			r.call("restart")
			return nil
		},
	})
	go s.Report(t.Context())
	go s.WatchContainer(t.Context(), 200, r.running[200], r)
	return r
}

func (r *testNode) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *testNode) call(name string) { r.with(func() { r.calls = append(r.calls, name) }) }

func (r *testNode) Faults() (all []lxc.Fault) {
	r.with(func() { all = r.faults })
	return all
}

func (r *testNode) Reexport(context.Context) error {
	r.call("reexport")
	return nil
}

func (r *testNode) DaemonPID() int { return 1 }

// run gives container 200 a fault, or none, for some time.
func (r *testNode) run(d time.Duration, held *volumeserver.Failure, readOnly bool) {
	r.with(func() {
		if r.faults = nil; held != nil || readOnly {
			m := lxc.Mount{Key: "rootfs", Volume: "nas:200/a.raw"}
			r.faults = []lxc.Fault{{Mount: m, Held: held, ReadOnly: readOnly}}
		}
	})
	<-time.After(d)
	synctest.Wait()
}

func TestContainerDiskFaultHandling(t *testing.T) {
	const failed = "error of nas for 200"
	for name, c := range map[string]struct {
		held                         *volumeserver.Failure
		readOnly, managed, lostLocks bool
		status                       string
		calls                        []string
	}{
		"full":       {held: &volumeserver.Failure{NoSpace: true}, status: "io-error", calls: []string{"no space"}},
		"failed":     {held: &volumeserver.Failure{}, managed: true, status: "io-error", calls: []string{failed}},
		"unexported": {held: &volumeserver.Failure{Unexported: true}, status: "io-error", calls: []string{"reexport"}},
		"lost locks": {
			held: &volumeserver.Failure{}, lostLocks: true, status: "io-error", calls: []string{failed, "restart"},
		},
		"read-only":         {readOnly: true, status: "read-only"},
		"read-only with HA": {readOnly: true, managed: true, status: "read-only", calls: []string{"restart"}},
		"read-only and failed": {
			held: &volumeserver.Failure{}, readOnly: true, managed: true, status: "io-error", calls: []string{failed},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestNode(t)
				r.with(func() { r.managed, r.lostLocks = c.managed, c.lostLocks })
				r.run(3*time.Second, c.held, c.readOnly)
				if got := r.running[200].DiskStatus(); got != c.status || !slices.Equal(r.calls, c.calls) {
					t.Errorf("got status %q and %q, want %q and %q", got, r.calls, c.status, c.calls)
				}
				if r.run(2*time.Second, nil, false); r.running[200].DiskStatus() != "" {
					t.Error("the status outlasts the fault")
				}
			})
		})
	}
}

func TestADamagedFileSystemRestartsItsContainerEveryTenMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestNode(t)
		r.with(func() { r.managed = true })
		if r.run(25*time.Minute, nil, true); len(r.calls) != 3 {
			t.Errorf("got %q, want three restarts", r.calls)
		}
	})
}

func TestBriefFaultIsReportedOnceAfterStoreRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestNode(t)
		full := &volumeserver.Failure{NoSpace: true, Reason: "No space left on device"}
		want := func(n int, text string) {
			t.Helper()
			if len(r.posts) != n || !strings.Contains(fmt.Sprint(r.posts[n-1]), text) {
				t.Fatalf("got %+v, want %d notifications, the last with %q", r.posts, n, text)
			}
		}
		r.with(func() { r.refuses = true })
		r.run(2*time.Second, full, false)
		r.run(time.Minute, nil, false)
		r.with(func() { r.refuses = false })
		for range 5 {
			r.run(time.Minute, full, false)
			r.run(5*time.Minute, nil, false)
		}
		want(1, "guest 200: rootfs (nas:200/a.raw) waits for its storage: No space left on device")
		want(1, "code:guest-io-held hostname:n1 type:doctor vmid:200")
		r.running[201].SetDiskFaults(guest.DiskFault{Key: "scsi0"})
		r.run(time.Hour, nil, false)
		want(2, "guest 201: scsi0")
		r.run(2*time.Second, full, false)
		want(3, "guest 200")
	})
}
