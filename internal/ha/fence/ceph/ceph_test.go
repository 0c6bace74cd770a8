package ceph_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/fence/ceph"
	"sauh.dev/sauh/internal/ha/fence/fencetest"
	"sauh.dev/sauh/internal/testutil"
)

func disk(image string) fence.Disk { return fence.Disk{Storage: "fast", Writable: true, Image: image} }

// setUp puts four guests on n1: two ordinary ones, one partly on another storage, and one whose image another client
// has open.
func setUp(t *testing.T) (*fencetest.Ceph, ceph.Config) {
	c := fencetest.NewCeph(t)
	c.Image("rbd/vm-100", "10.77.0.11:0/1000")
	c.Image("rbd/vm-101a", "v1:10.77.0.11:0/1001")
	c.Image("rbd/vm-101b", "10.10.1.1:0/1002", "10.77.0.11:0/1003")
	c.Image("rbd/vm-102", "10.77.0.11:0/1004")
	c.Image("rbd/vm-103", "10.77.0.11:0/1005", "10.77.0.12:0/1006")
	local := fence.Disk{Storage: "local", Writable: true}
	iso := fence.Disk{Storage: "local"}
	return c, ceph.Config{
		Node: "n1", Addresses: []string{"10.10.1.1", "10.77.0.11"}, Storages: []string{"fast"},
		Conf: "/etc/ceph/ceph.conf", User: "admin",
		Guests: []fence.Guest{
			{VMID: 100, Disks: []fence.Disk{disk("rbd/vm-100"), iso}},
			{VMID: 101, Disks: []fence.Disk{disk("rbd/vm-101a"), disk("rbd/vm-101b")}},
			{VMID: 102, Disks: []fence.Disk{disk("rbd/vm-102"), local}},
			{VMID: 103, Disks: []fence.Disk{disk("rbd/vm-103")}},
			{VMID: 104, Disks: []fence.Disk{iso}},
			{VMID: 105, Disks: []fence.Disk{{Storage: "fast", Writable: true, Image: "--help"}}},
			{VMID: 106, Disks: []fence.Disk{disk("rbd/gone")}},
		},
		Run: c.Run, Now: func() time.Duration { return 42 * time.Second }, Wall: time.Now,
	}
}

func TestFenceBlocklistsAddressesAndListsCoveredGuests(t *testing.T) {
	c, cfg := setUp(t)
	b := ceph.New(cfg)
	if ev, err := b.Query(t.Context()); err != nil || ev.Blocklisting != nil {
		t.Fatalf("before: %+v, %v", ev, err)
	}
	want := fence.Evidence{Blocklisting: &fence.Blocklisting{At: 42 * time.Second, Guests: []model.VMID{100, 101}}}
	for range 2 {
		ev, err := b.Fence(testutil.Context(t, time.Minute))
		if diff := cmp.Diff(want, ev); diff != "" || err != nil {
			t.Errorf("%v (-want +got):\n%s", err, diff)
		}
	}
	got := slices.Compact(slices.Sorted(slices.Values(c.Blocked())))
	if diff := cmp.Diff([]string{"10.10.1.1:0/0", "10.77.0.11:0/0"}, got); diff != "" {
		t.Errorf("blocklist (-want +got):\n%s", diff)
	}
	if ev, err := b.Query(t.Context()); err != nil || !cmp.Equal(want, ev) {
		t.Errorf("after: %+v, %v", ev, err)
	}
}

func TestShortLivedEntryDoesNotCount(t *testing.T) {
	c, cfg := setUp(t)
	c.Block("10.10.1.1", ceph.Expiry)
	c.Block("10.77.0.11", 3600)
	if ev, err := ceph.New(cfg).Query(t.Context()); err != nil || ev.Blocklisting != nil {
		t.Errorf("%+v, %v", ev, err)
	}
	if ev, err := ceph.New(cfg).Fence(t.Context()); err != nil || ev.Blocklisting == nil { // Ceph does not extend it
		t.Errorf("with a short entry: %+v, %v", ev, err)
	}
}

func TestSingleClientEntryDoesNotCount(t *testing.T) {
	c, cfg := setUp(t)
	c.Block("10.10.1.1:0/1002", ceph.Expiry)
	c.Block("10.77.0.11:0/1000", ceph.Expiry)
	if ev, err := ceph.New(cfg).Query(t.Context()); err != nil || ev.Blocklisting != nil {
		t.Errorf("%+v, %v", ev, err)
	}
}

func TestUnlistedEntryIsNotVerified(t *testing.T) {
	c, cfg := setUp(t)
	c.Fault("forget")
	if ev, err := ceph.New(cfg).Fence(testutil.Context(t, time.Minute)); !errors.Is(err, fence.ErrNotVerified) {
		t.Errorf("%+v, %v", ev, err)
	}
}

func TestFailingOrHungClusterProvesNothing(t *testing.T) {
	c, cfg := setUp(t)
	c.Fault("fail")
	if ev, err := ceph.New(cfg).Fence(testutil.Context(t, time.Minute)); err == nil || ev.Blocklisting != nil {
		t.Errorf("%+v, %v", ev, err)
	}
	for _, fault := range []string{"hang", "rbd-hang"} {
		c, cfg := setUp(t)
		c.Fault(fault)
		ev, err := ceph.New(cfg).Fence(testutil.Context(t, 500*time.Millisecond))
		if !errors.Is(err, context.DeadlineExceeded) || ev.Blocklisting != nil {
			t.Errorf("%s: %+v, %v", fault, ev, err)
		}
	}
}

func TestNodeWithInvalidAddressIsNotPartlyBlocklisted(t *testing.T) {
	for _, addresses := range [][]string{nil, {"10.77.0.11", "127.0.0.1"}, {"10.77.0.11", "n1"}, {"0.0.0.0"}} {
		c, cfg := setUp(t)
		cfg.Addresses = addresses
		if _, err := ceph.New(cfg).Fence(t.Context()); !errors.Is(err, ceph.ErrAddress) || len(c.Blocked()) > 0 {
			t.Errorf("%v: %v, %v", addresses, err, c.Blocked())
		}
	}
}

func allow(context.Context) error { return nil }

func TestReleaseRemovesOnlyOwnEntriesAfterGuestsAreDead(t *testing.T) {
	c, cfg := setUp(t)
	b := ceph.New(cfg)
	if _, err := b.Fence(testutil.Context(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
	c.Block("10.77.0.12", ceph.Expiry) // another node
	c.Block("10.77.0.11:0/77", 3600)   // Ceph's own
	before := c.Blocked()
	// Each names another node, or lacks the epoch (fencing counter) with which the node registered again.
	for _, dead := range []fence.Dead{{}, {Node: "n1"}, {Node: "n2", Epoch: 3}} {
		if err := b.Release(t.Context(), dead, allow); err == nil || !cmp.Equal(before, c.Blocked()) {
			t.Errorf("%+v: %v", dead, err)
		}
	}
	errFenced := errors.New("it was fenced again")
	if err := b.Release(t.Context(), fence.Dead{Node: "n1", Epoch: 3}, func(context.Context) error {
		return errFenced
	}); !errors.Is(err, errFenced) || !cmp.Equal(before, c.Blocked()) {
		t.Errorf("a node that was fenced in the meantime: %v", err)
	}
	for range 2 {
		if err := b.Release(t.Context(), fence.Dead{Node: "n1", Epoch: 3}, allow); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff([]string{"10.77.0.12:0/0", "10.77.0.11:0/77"}, c.Blocked()); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
}

func TestBlocklistRemovalTimesOutBeforeNextFencing(t *testing.T) {
	for profile, want := range map[string]time.Duration{
		lease.ProfileFast: 1750 * time.Millisecond, lease.ProfileDefault: 3 * time.Second,
		lease.ProfileSlow: 12 * time.Second,
	} {
		_, cfg := setUp(t)
		cfg.Profile = testutil.Value(lease.Profile(profile))(t)
		b := ceph.New(cfg)
		testutil.Value(b.Fence(testutil.Context(t, time.Minute)))(t)
		began, checked := time.Now(), errors.New("the deadline was checked")
		err := b.Release(t.Context(), fence.Dead{Node: "n1", Epoch: 3}, func(ctx context.Context) error {
			if end, _ := ctx.Deadline(); end.Sub(began) < want || time.Until(end) > want {
				t.Errorf("%s: the removal may take %v, want %v", profile, time.Until(end), want)
			}
			return checked
		})
		if !errors.Is(err, checked) || cfg.Profile.SuspectAfter()+want >= cfg.Profile.FenceDelay() {
			t.Errorf("%s: got %v; the fence delay is %v", profile, err, cfg.Profile.FenceDelay())
		}
	}
}

func TestFenceTestLeavesNoEntry(t *testing.T) {
	c, cfg := setUp(t)
	cfg.Guests = cfg.Guests[:2]
	if err := ceph.New(cfg).Test(testutil.Context(t, time.Minute)); err != nil {
		t.Error(err)
	}
	if diff := cmp.Diff([]string{}, c.Blocked(), cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	c.Fault("fail")
	if err := ceph.New(cfg).Test(t.Context()); err == nil {
		t.Error("a user without permission passed")
	}
}

func TestFenceTestReportsUnlistedClientAddress(t *testing.T) {
	c, cfg := setUp(t)
	cfg.Guests, cfg.Members = cfg.Guests[:2], func() []string {
		return []string{"10.10.1.1", "10.77.0.11", "10.10.1.2", "10.77.0.12"}
	}
	open := func(from100, from101 string) error {
		c.Image("rbd/vm-100", from100+":0/1000")
		c.Image("rbd/vm-101a", from101+":0/1001")
		c.Image("rbd/vm-101b", from101+":0/1002")
		return ceph.New(cfg).Test(testutil.Context(t, time.Minute))
	}
	err := open("10.0.3.1", "10.0.3.1")
	if !errors.Is(err, ceph.ErrUnlistedAddress) ||
		!strings.Contains(err.Error(), "from 10.0.3.1, but the node's cluster addresses are 10.10.1.1 and 10.77.0.11") {
		t.Errorf("in a third network: %v", err)
	}
	if err := open("10.77.0.12", "10.77.0.12"); err != nil {
		t.Errorf("guests that just came from another node: %v", err)
	}
	if err := open("10.0.3.9", "10.77.0.11"); err != nil {
		t.Errorf("one image that another client has open: %v", err)
	}
}
