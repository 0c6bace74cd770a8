package dirty_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const diskSize = 4 << 20

// busyQEMU is the QEMU of a guest that, unless it is paused, writes the next number to all its disks at every QMP
// command.
type busyQEMU struct {
	*machine
	r *fixture
}

func (b busyQEMU) Execute(ctx context.Context, command string, args, out any) error {
	if slices.Contains([]string{"transaction", "qom-set", "blockdev-add", "nbd-server-start"}, command) {
		b.r.count()
	}
	return b.machine.Execute(ctx, command, args, out)
}

func (r *fixture) count() {
	r.t.Helper()
	var now struct{ Running bool }
	if err := r.guest.Execute(r.t.Context(), "query-status", nil, &now); err != nil {
		r.t.Error(err)
	}
	if !now.Running {
		return
	}
	r.number = r.number%250 + 1
	for _, device := range []string{
		"/machine/peripheral/virtio0/virtio-backend", "/machine/peripheral/virtio1/virtio-backend",
		"/machine/system.flash1",
	} {
		r.ioOn(device, fmt.Sprintf("write -P %d 0 64k", r.number))
	}
}

// newBusy returns a guest with two disks and a flash device.
func newBusy(t *testing.T) *fixture {
	if _, err := os.Stat(firmware); err != nil {
		t.Skipf("needs the package seabios: %v", err)
	}
	r := newFixture(t, storage.Raw, diskSize)
	r.guest.kill()
	for _, size := range []int64{diskSize, 512 << 10} {
		v, err := r.local.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw, Size: size})
		if err != nil {
			t.Fatal(err)
		}
		r.otherVolumes = append(r.otherVolumes, v.ID)
	}
	r.boot()
	r.count()
	return r
}

// wantNumberInReplicas checks that all replicas have the given number.
func (r *fixture) wantNumberInReplicas(number int) {
	r.t.Helper()
	for _, v := range r.volumes() {
		content, err := r.remote.ReadRaw(r.t.Context(), v, diskSize)
		if err != nil {
			r.t.Fatal(err)
		}
		if want := bytes.Repeat([]byte{byte(number)}, 64<<10); !bytes.Equal(content[:len(want)], want) {
			r.t.Errorf("%s has %d, and the guest was paused at %d", v, content[0], number)
		}
	}
}

func TestReplicasOfSeveralDisksAreConsistent(t *testing.T) {
	r := newBusy(t)
	for i := range 4 {
		if full := r.mustSync(); full != (i == 0) {
			t.Errorf("cycle %d was a full sync: %v", i, full)
		}
		r.wantNumberInReplicas(r.pausedAt)
		if r.number == r.pausedAt {
			t.Error("the guest did not keep writing while its disks were read")
		}
	}
}

func TestSyncInterruptedBetweenDisksKeepsTheLastCompleteSet(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles of three disks with QEMU and qemu-nbd")
	r := newBusy(t)
	r.mustSync()
	interrupt := func() {
		t.Helper()
		r.failAfter = 100 << 10 // each disk has changed by 64 KiB
		if err := r.cycle(); !errors.Is(err, errLinkDown) {
			t.Fatalf("a failed link: %v", err)
		}
		r.failAfter = 0
	}
	interrupt()
	if r.mustSync() {
		t.Error("a failed link caused a full sync")
	}
	whole := r.pausedAt
	r.wantNumberInReplicas(whole)
	interrupt()
	l, err := r.receiver().Lineages(t.Context(), r.volumes())
	if err != nil || len(l[r.volume].Marks) != 2 || len(l[r.otherVolumes[0]].Marks) != 1 {
		t.Fatalf("the sync was not interrupted between two disks: %+v, %v", l, err)
	}
	for range 2 { // the target may lose power meanwhile
		if _, err := r.receiver().Adopt(t.Context(), r.job, r.volumes()); err != nil {
			t.Fatal(err)
		}
		r.wantNumberInReplicas(whole)
	}
}

func TestFailedSnapshotLeavesTheGuestUnchanged(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles of three disks with QEMU and qemu-nbd")
	r := newBusy(t)
	r.mustSync()
	var all []dirty.Volume
	for _, v := range r.volumes() {
		all = append(all, r.diskOf(v))
	}
	for name, quiesce := range map[string]func(begin func(context.Context) error) error{
		"the protection changed": func(func(context.Context) error) error { return errLinkDown },
		"the agent dies during the snapshot": func(begin func(context.Context) error) error {
			return errors.Join(begin(t.Context()), errLinkDown)
		},
	} {
		if err := dirty.Snapshot(t.Context(), all, nil, "rep_100-0_1", quiesce); !errors.Is(err, errLinkDown) {
			t.Errorf("%s: %v", name, err)
		}
		r.count()
		for _, d := range all {
			if err := d.Release(t.Context()); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if r.mustSync() {
			t.Errorf("the next cycle was a full sync: %s", name)
		}
		r.wantNumberInReplicas(r.pausedAt)
	}
}
