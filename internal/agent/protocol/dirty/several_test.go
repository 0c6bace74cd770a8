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

// busy is the QEMU of a guest that writes the next number to all its disks whenever QEMU is told something of them, unless it stands still.
type busy struct {
	*machine
	r *room
}

func (b busy) Execute(ctx context.Context, command string, args, out any) error {
	if slices.Contains([]string{"transaction", "qom-set", "blockdev-add", "nbd-server-start"}, command) {
		b.r.count()
	}
	return b.machine.Execute(ctx, command, args, out)
}

func (r *room) count() {
	r.t.Helper()
	var now struct{ Running bool }
	if err := r.guest.Execute(r.t.Context(), "query-status", nil, &now); err != nil {
		r.t.Error(err)
	}
	if !now.Running {
		return
	}
	r.number = r.number%250 + 1
	for _, device := range []string{"/machine/peripheral/virtio0/virtio-backend", "/machine/peripheral/virtio1/virtio-backend", "/machine/system.flash1"} {
		r.ioOn(device, fmt.Sprintf("write -P %d 0 64k", r.number))
	}
}

// newBusy has a guest with two disks and a flash memory.
func newBusy(t *testing.T) *room {
	if _, err := os.Stat(firmware); err != nil {
		t.Skipf("needs the package seabios: %v", err)
	}
	r := newRoom(t, storage.Raw, diskSize)
	r.guest.kill()
	for _, size := range []int64{diskSize, 512 << 10} {
		v, err := r.near.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw, Size: size})
		if err != nil {
			t.Fatal(err)
		}
		r.more = append(r.more, v.ID)
	}
	r.boot()
	r.count()
	return r
}

// copied demands that all copies have the number of one moment.
func (r *room) copied(number int) {
	r.t.Helper()
	for _, v := range r.volumes() {
		content, err := r.far.ReadRaw(r.t.Context(), v, diskSize)
		if err != nil {
			r.t.Fatal(err)
		}
		if want := bytes.Repeat([]byte{byte(number)}, 64<<10); !bytes.Equal(content[:len(want)], want) {
			r.t.Errorf("%s has %d, and the guest stood still at %d", v, content[0], number)
		}
	}
}

func TestCopiesOfSeveralDisksAreOfOneMoment(t *testing.T) {
	r := newBusy(t)
	for i := range 4 {
		if full := r.synced(); full != (i == 0) {
			t.Errorf("cycle %d sent all: %v", i, full)
		}
		r.copied(r.stood)
		if r.number == r.stood {
			t.Error("the guest did not write on while its disks were read")
		}
	}
}

func TestACopyThatBreaksOffBetweenTwoDisksLeavesTheLastWholeSet(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles of three disks with QEMU and qemu-nbd")
	r := newBusy(t)
	r.synced()
	breakOff := func() {
		t.Helper()
		r.breaks = 100 << 10 // each disk has changed by 64 KiB
		if err := r.cycle(); !errors.Is(err, errCut) {
			t.Fatalf("a cable that was cut: %v", err)
		}
		r.breaks = 0
	}
	breakOff()
	if r.synced() {
		t.Error("after a cable was cut all was sent")
	}
	whole := r.stood
	r.copied(whole)
	breakOff()
	l, err := r.keeper().Lineages(t.Context(), r.volumes())
	if err != nil || len(l[r.volume].Marks) != 2 || len(l[r.more[0]].Marks) != 1 {
		t.Fatalf("it did not break off between two disks: %+v, %v", l, err)
	}
	for range 2 { // the target may lose its power in it
		if _, err := r.keeper().Adopt(t.Context(), r.job, r.volumes()); err != nil {
			t.Fatal(err)
		}
		r.copied(whole)
	}
}

func TestAMomentThatCannotBeHadLeavesTheGuestAsItWas(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles of three disks with QEMU and qemu-nbd")
	r := newBusy(t)
	r.synced()
	var all []dirty.Volume
	for _, v := range r.volumes() {
		all = append(all, r.diskOf(v))
	}
	for name, still := range map[string]func(begin func(context.Context) error) error{
		"the guest is taken":           func(func(context.Context) error) error { return errCut },
		"the agent dies in the moment": func(begin func(context.Context) error) error { return errors.Join(begin(t.Context()), errCut) },
	} {
		if err := dirty.Keep(t.Context(), all, nil, "rep_100-0_1", still); !errors.Is(err, errCut) {
			t.Errorf("%s: %v", name, err)
		}
		r.count()
		for _, d := range all {
			if err := d.Release(t.Context()); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if r.synced() {
			t.Errorf("after that all is sent: %s", name)
		}
		r.copied(r.stood)
	}
}
