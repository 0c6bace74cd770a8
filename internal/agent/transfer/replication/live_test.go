package replication_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestOperationOnAGuestInterruptsItsSyncFirst(t *testing.T) {
	n := agenttest.NewNode(t)
	locks := n.Member.Replication.Tasks.Locks
	ctx, end := context.WithCancelCause(t.Context())
	ended := n.Member.Arbiters.Of(100).BeginView(end)
	free, err := locks.TryLock(100, guest.LockReplication)
	testutil.Must(t, err)
	free()
	if ctx.Err() != nil {
		t.Fatal("the cycle's own lock cancelled it")
	}
	gone := false
	go func() {
		<-ctx.Done()
		gone = true
		ended(true)
	}()
	free, err = locks.TryLock(100, "snapshot")
	testutil.Must(t, err)
	defer free()
	if !gone || !errors.Is(context.Cause(ctx), arbiter.ErrWanted) {
		t.Errorf("the sync's view of the disk is still open: %v", context.Cause(ctx))
	}
}

func TestAnImageInADirectoryIsReplicatedWhileItsGuestRuns(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	n.Storage("all", "\tshared 1\n")
	job := pveconf.Replication{ID: "100-0", Guest: 100, Target: "n2"}
	n.Put(model.GuestConfigKey("n1", 100),
		"virtio0: own:100/vm-100-disk-0.qcow2,size=1G\nvirtio1: all:100/vm-100-disk-0.raw,size=1G\n")
	if reason := n.Member.Replication.IdleReason(job); !strings.Contains(reason, "guest 100 is stopped") {
		t.Errorf("the job of a stopped guest is idle because %q", reason)
	}
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"\nzfspool: tank\n\tpool tank\n\tcontent images\n")
	file := n.Get(model.GuestConfigKey("n1", 100))
	n.Put(model.GuestConfigKey("n1", 100),
		"virtio0: tank:vm-100-disk-0,size=1G\nvirtio1: own:100/vm-100-disk-0.qcow2,replicate=0\n")
	if reason := n.Member.Replication.IdleReason(job); reason != "" {
		t.Errorf("a job is idle because of an excluded disk: %q", reason)
	}
	n.Put(model.GuestConfigKey("n1", 100), file)
	n.AddRunning(100)
	if reason := n.Member.Replication.IdleReason(job); reason != "" {
		t.Errorf("the job is idle because %q", reason)
	}
	if got, _, err := n.Member.Replication.Volumes(job); err != nil || len(got) != 1 {
		t.Errorf("%q are replicated: %v", got, err)
	}
	all := "virtio0: own:100/vm-100-disk-0.qcow2,size=1G\nscsi0: own:100/vm-100-disk-1.raw,size=1G\ntpmstate0: " +
		"own:100/vm-100-disk-2.raw,size=4M,version=v2.0\n" +
		"efidisk0: own:100/vm-100-disk-3.raw,efitype=4m,size=528K\n"
	n.Put(model.GuestConfigKey("n1", 100), all)
	if _, _, err := n.Member.Replication.Volumes(job); !errors.Is(err, model.ErrInvalid) ||
		!strings.Contains(err.Error(), "bios: ovmf") {
		t.Errorf("a disk that no firmware uses: %v", err)
	}
	n.Put(model.GuestConfigKey("n1", 100), all+"bios: ovmf\n")
	if got, _, err := n.Member.Replication.Volumes(job); err != nil || len(got) != 4 {
		t.Errorf("of four disks, %q are replicated: %v", got, err)
	}
}
