package diskadmin_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestHAKeepsAGuestThatCouldNotBeSuspended(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	q := n.FakeVM(true)
	// without a disk, there is no storage for its memory
	err := n.Run(n.Member.Backend.Disks.SuspendToDisk(t.Context(), 100, ""))
	if err == nil || !strings.Contains(err.Error(), "vmstatestorage") {
		t.Error(err)
	}
	if state, _ := n.Member.Worker.Requested(100); state != pveconf.HAStarted || q.Status() != "running" {
		t.Errorf("the guest is %s, and its requested HA state is %q", q.Status(), state)
	}
}

func TestHAGuestDiskCannotMoveToLocalStorage(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("own", "")
	n.Storage("fast", "\tshared 1\n")
	testutil.Must(t, n.Create(101, "virtio0", "fast:0.01"))
	n.Put(model.NodePrefix+"n2", `{"name":"n2","id":2}`)
	n.Put(state.HAResourcesKey, "vm: 101\n\tstate started\n")
	n.Sync()
	move := func() error {
		return n.Run(n.Member.Backend.Disks.MoveDisk(t.Context(), 101, api.MoveDiskRequest{
			Disk: "virtio0", Storage: "own",
		}))
	}
	check := func() error {
		upid, err := n.Member.Backend.Disks.MoveDisk(t.Context(), 101, api.MoveDiskRequest{
			Disk: "virtio0", Storage: "own", Check: true,
		})
		if upid != "" {
			t.Errorf("a check started the task %s", upid)
		}
		return err
	}
	for _, call := range []func() error{move, check} {
		if err := call(); !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "not shared") {
			t.Errorf("got %v, want a refusal", err)
		}
	}
	_, err := n.Member.Backend.Disks.MoveDisk(t.Context(), 101, api.MoveDiskRequest{Disk: "virtio0", Storage: "nope"})
	if err == nil || !strings.Contains(err.Error(), "does not exist") || strings.Contains(err.Error(), "move-to") {
		t.Errorf("a move to an unknown storage: %v", err)
	}
	n.Put(state.ReplicationCfgKey, "local: 101-0\n\ttarget n2\n\tmax-loss 0\n")
	testutil.WantErrorWith(t, check(), model.ErrInvalid, "storage: HA could no longer recover vm:101")
	n.Put(state.ReplicationCfgKey, "local: 101-0\n\ttarget n2\n\tschedule */15\n")
	testutil.Must(t, check())
	n.Put(state.ReplicationCfgKey, "")
	set := func(key, value string) error {
		return n.Member.Backend.Edits.EditGuest(t.Context(), 101, api.GuestEdit{Set: map[string]string{key: value}})
	}
	testutil.WantError(t, set("scsi1", "own:0.01"), model.ErrInvalid,
		"HA could no longer recover vm:101: scsi1 is on storage own, which is not shared, and no job replicates it "+
			"for HA; use a shared storage, replicate the guest first with `sauh replication add 101 --move-to own`, "+
			"or give up the protection with `sauh ha set vm:101 --state ignored`")
	testutil.Must(t, set("scsi1", "fast:0.01"))
	testutil.Must(t, set("ide2", "own:cloudinit"))
	n.Put(state.HAResourcesKey, "")
	n.Sync()
	testutil.Must(t, check())
	if disk := n.GuestConfig(101)["virtio0"]; !strings.HasPrefix(disk, "fast:") {
		t.Errorf("a check moved the disk: %s", disk)
	}
	testutil.Must(t, move())
}

func TestHungQEMUDoesNotDelayUnlockingOtherGuests(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q, release := n.FakeVM(true), make(chan struct{})
	hang := func(json.RawMessage) (any, error) { <-release; return nil, errors.New("it hung") }
	q.Handle("query-status", hang)
	q.Handle("cont", hang)
	n.Put(model.GuestConfigKey("n1", 100), "lock: snapshot\n")
	n.Put(model.GuestConfigKey("n1", 101), "lock: snapshot\n")
	n.Sync()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); n.Member.Disks.RecoverInterrupted(ctx) }()
	testutil.Eventually(t, "the other guest is unlocked", func() bool { return n.GuestConfig(101)["lock"] == "" })
	if n.GuestConfig(100)["lock"] == "" {
		t.Error("QEMU did not hang")
	}
	cancel()
	close(release)
	<-done
}
