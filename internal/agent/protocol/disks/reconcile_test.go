package disks_test

import (
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// fakeGuest runs in a fake QEMU, and is never started or stopped.
type fakeGuest struct {
	disks.Process
	spec qemu.Spec
	conn *qmp.Conn
}

func (g fakeGuest) Spec() qemu.Spec { return g.spec }

func (g fakeGuest) QMP(context.Context) (*qmp.Conn, error) { return g.conn, nil }

func (g fakeGuest) Moving() *qemu.Move { return nil }

func (g fakeGuest) Capture() qemu.Capture { return qemu.Capture{} }

// fakeGuests has one fakeGuest.
type fakeGuests struct {
	disks.Guests
	guest fakeGuest
}

func (g fakeGuests) Process(model.VMID) (disks.Process, error) { return g.guest, nil }

func TestFileSystemsAreThawedAfterAnAgentCrash(t *testing.T) {
	const file = "agent: 1\nlock: snapshot\n\n[one]\nagent: 1\nsnapstate: prepare\n"
	lab := qmptest.NewCluster()
	t.Cleanup(lab.Close)
	guest := fakeGuest{spec: qemu.Spec{VMID: 100, RunDir: t.TempDir(), GuestAgent: true}}
	socket := filepath.Join(guest.spec.RunDir, "qmp")
	b := &fixture{t: t, files: map[model.VMID]string{100: file}}
	machine := lab.Start("n1")
	b.must(machine.Listen(t.Context(), socket))
	var err error
	guest.conn, err = qmp.Dial(t.Context(), socket)
	b.must(err)
	t.Cleanup(func() { _ = guest.conn.Close() })
	inside := qgatest.Start()
	t.Cleanup(inside.Close)
	inside.Handle("guest-fsfreeze-thaw", func(json.RawMessage) (any, error) { return 1, nil })
	b.must(inside.Listen(t.Context(), guest.spec.AgentSocket()))
	s := &disks.Service{Files: b, Guests: fakeGuests{guest: guest}}
	b.must(s.Reconcile(t.Context(), 100, t.Logf))
	if !slices.Contains(inside.Commands(), "guest-fsfreeze-thaw") {
		t.Errorf("the guest agent received %v", inside.Commands())
	}
	b.wantUnlocked(100)
}

func TestInterruptedCloneLeavesNothingInTheRunningSource(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.QCOW2)
	b.start(100)
	copied, killed, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		_ = b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, func(format string, _ ...any) {
			if strings.HasSuffix(format, " copied") { // between the two disks
				select {
				case copied <- struct{}{}:
				case <-killed:
				}
				<-killed
			}
		})
	}()
	<-copied
	b.adopt(100)
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	b.must(b.Reconcile(t.Context(), 101, t.Logf))
	b.wantVolumeCount(101, 0)
	b.wantNoCapture(100)
	b.stop(100)
	close(killed)
	<-ended
}
