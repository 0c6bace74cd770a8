package agent_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// injectConflicts makes another node change the key just before each of this node's next count writes to it.
func injectConflicts(n *agenttest.Node, key string, count int) {
	n.Store.OnTxn(func(tx store.Txn) error {
		if count > 0 && len(tx.Then) > 0 && tx.Then[0].Key == key {
			count--
			agenttest.PutKey(n.T, n.Other, key, n.Get(key)+"theirs ")
		}
		return nil
	})
}

func TestEditIsRetriedAfterConflict(t *testing.T) {
	n := agenttest.NewNode(t)
	injectConflicts(n, "config/x", 4)
	tries := 0
	testutil.Must(t, state.EditFile(t.Context(), n.Store, "change x", "config/x", func(old []byte) ([]byte, error) {
		tries++
		return append(old, "mine"...), nil
	}))
	if got := n.Get("config/x"); got != "theirs theirs theirs theirs mine" || tries != 5 {
		t.Errorf("after %d tries: %s", tries, got)
	}
}

func TestEditGivesUpWithReadableError(t *testing.T) {
	n := agenttest.NewNode(t)
	injectConflicts(n, "config/x", 100)
	tries := 0
	err := state.EditFile(t.Context(), n.Store, "change x", "config/x", func([]byte) ([]byte, error) {
		tries++
		return []byte("mine"), nil
	})
	testutil.WantError(t, err, model.ErrConflict, "change x: modified concurrently; check the current state and retry")
	if strings.Contains(n.Get("config/x"), "mine") || tries != 5 {
		t.Errorf("after %d tries: %s", tries, n.Get("config/x"))
	}
}

func TestFailedEditCallbackWritesNothing(t *testing.T) {
	n := agenttest.NewNode(t)
	want := n.Put("config/x", "old")
	no := errors.New("no")
	if err := state.EditFile(t.Context(), n.Store, "change x", "config/x", func([]byte) ([]byte, error) {
		return []byte("new"), no
	}); !errors.Is(err, no) {
		t.Error(err)
	}
	if rev := n.Cluster.Revision(); rev != want {
		t.Errorf("something was written: revision %d after %d", rev, want)
	}
	n.Store.SetQuorate(false)
	err := state.EditFile(t.Context(), n.Store, "change x", "config/x", func([]byte) ([]byte, error) {
		return []byte("new"), nil
	})
	testutil.WantError(t, err, model.ErrNoQuorum, "change x: no quorum: changes require a majority of the cluster's "+
		"nodes to be reachable (see `sauh cluster status`, or `sauh cluster recover --help` if most nodes are lost "+
		"for good)")
}

func TestConfigUpdateRequiresMatchingDigest(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "#web\ncores: 2\nmemory: 512\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n")
	c, err := n.Member.Backend.Guests.Config(t.Context(), 100)
	testutil.Must(t, err)
	testutil.Must(t, n.Set(c.Digest, "memory", "cores", "4", "name", "web"))
	if got := n.Get(key); got != "#web\ncores: 4\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nname: web\n" {
		t.Errorf("the file is now\n%s", got)
	}
	before := n.Get(key)
	testutil.WantError(t, n.Set(c.Digest, "", "cores", "8"), model.ErrConflict,
		"detected modified configuration - file changed by other user? Try again.")
	for name, err := range map[string]error{
		"cores":  n.Set("", "", "memory", "1024", "cores", "many"),
		"wheels": n.Set("", "wheels", "memory", "1024"),
		"net1":   n.Set("", "", "memory", "1024", "net1", "tin-can"),
		"boot":   n.Set("", "net0", "memory", "1024", "boot", "order=net0"),
		"tags":   n.Set("", "", "memory", "1024", "tags", "ä"),
		"lock":   n.Set("", "", "memory", "1024", "lock", "rollback"),
	} {
		var inv *model.InvalidError
		if !errors.As(err, &inv) || inv.Param != name {
			t.Errorf("a wrong %s: %v", name, err)
		}
	}
	if got := n.Get(key); got != before {
		t.Errorf("after a refused change, the file is\n%s", got)
	}
	testutil.Must(t, n.Set("", "", "cores", "8"))
}

func TestDetachedDiskKeepsItsVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "virtio0: nas:100/a.raw,size=1G\nunused0: nas:100/b.raw\nscsi0: none,media=cdrom\n")
	testutil.Must(t, n.Set("", "virtio0 scsi0"))
	if got := n.Get(key); got != "unused0: nas:100/b.raw\nunused1: nas:100/a.raw\n" {
		t.Errorf("the file is now\n%s", got)
	}
	n.Storage("own", "")
	testutil.Must(t, n.Set("", "", "virtio0", n.Allocate("own", 101)))
	testutil.Must(t, n.Set("", "virtio0"))
	if got := n.Get(key); got != "unused0: nas:100/b.raw\nunused1: nas:100/a.raw\n" {
		t.Errorf("another guest's volume was taken away, and the file is now\n%s", got)
	}
	err := n.Set("", "", "virtio3", "/disk,import-from=/image")
	testutil.WantError(t, err, model.ErrInvalid,
		"virtio3: an image must be imported into a new volume; use STORAGE:0,import-from=/image")
}

func TestVolumeAppearsOnlyOnceInGuestConfig(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "virtio0: nas:100/a.raw,size=1G\n")
	testutil.Must(t, n.Set("", "virtio0"))
	testutil.Must(t, n.Set("", "", "scsi1", "nas:100/a.raw,discard=on"))
	if got := n.Get(key); got != "scsi1: nas:100/a.raw,discard=on\n" {
		t.Errorf("after reattaching the disk, the file is\n%s", got)
	}
	err := n.Set("", "", "virtio0", "nas:100/a.raw")
	testutil.WantError(t, err, model.ErrInvalid,
		"virtio0: nas:100/a.raw is already attached as scsi1; a volume can be attached only once")
	other := n.Allocate("nas", 100)
	testutil.Must(t, n.Set("", "", "scsi1", other))
	if got := n.Get(key); got != "scsi1: "+other+",size=1M\nunused0: nas:100/a.raw\n" {
		t.Errorf("with another volume, the file is\n%s", got)
	}
	testutil.Must(t, n.Set("", "", "scsi1", other+",ro=1"))
	if got := n.Get(key); got != "scsi1: "+other+",ro=1,size=1M\nunused0: nas:100/a.raw\n" {
		t.Errorf("with another option, the file is\n%s", got)
	}
	volume := n.Allocate("nas", 200)
	if err := n.Create(200, "virtio0", volume, "virtio1", volume); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a new guest with one volume twice: %v", err)
	}
}

// The digest must be compared with the version that is overwritten, not with the one that was read first.
func TestADigestIsComparedAgainAfterAConflict(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "cores: 2\n")
	first := true
	n.Store.OnTxn(func(tx store.Txn) error {
		if first {
			first = false
			agenttest.PutKey(t, n.Other, key, "cores: 3\n")
		}
		return nil
	})
	err := n.Set(pveconf.Digest([]byte("cores: 2\n")), "", "cores", "4")
	testutil.WantError(t, err, model.ErrConflict,
		"detected modified configuration - file changed by other user? Try again.")
	if got := n.Get(key); got != "cores: 3\n" {
		t.Errorf("the file is now\n%s", got)
	}
}

func TestAConfigurationThatCannotBeReadIsReportedWithItsLine(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "name: web\ncores: many\n")
	_, config := n.Member.Backend.Guests.Config(t.Context(), 100)
	for what, err := range map[string]error{
		"set":   n.Set("", "", "cores", "2"),
		"show":  config,
		"start": n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 100, Log: t.Logf}),
	} {
		var inv *model.InvalidError
		if !errors.As(err, &inv) || inv.Line != 2 || inv.Param != "cores" ||
			!strings.Contains(err.Error(), "line 2: cores: ") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if rows, err := n.Member.Backend.Guests.List(t.Context()); err != nil || len(rows) != 1 || rows[0].Node != "n1" {
		t.Errorf("the guest's owner is not known any more: %v %v", rows, err)
	}
	n.Put(state.StorageCfgKey, "dir: nas\n\tshared maybe\n\tpath /x\n")
	n.Put(state.HAResourcesKey, "\nvm: 7\n")
	stores, ha := n.Member.Backend.Storages, n.Member.Backend.HA
	_, list := stores.ListStorages(t.Context())
	_, resources := ha.HAResources(t.Context())
	for what, err := range map[string]error{
		"list storages":  list,
		"add a storage":  stores.AddStorage(t.Context(), "two", map[string]string{"type": "dir", "path": t.TempDir()}),
		"list resources": resources,
		"change one":     ha.HASet(t.Context(), "vm:100", api.Edit{Set: map[string]string{"comment": "x"}}),
	} {
		var inv *model.InvalidError
		if !errors.As(err, &inv) || inv.Line != 2 {
			t.Errorf("%s: %v", what, err)
		}
	}
	if n.Get(state.HAResourcesKey) != "\nvm: 7\n" {
		t.Error("an unparsable file was overwritten")
	}
}

func TestAGuestHasOneOperationAtATime(t *testing.T) {
	releases := 0
	l := guest.NewLocks(guest.LocksDeps{Released: func() { releases++ }})
	unlock, err := l.TryLock(100, "start")
	testutil.Must(t, err)
	_, err = l.TryLock(100, "stop")
	testutil.WantError(t, err, model.ErrBusy, "guest 100 is busy (start); wait for the operation to finish")
	other, err := l.TryLock(101, "destroy")
	testutil.Must(t, err)
	if got := fmt.Sprint(l.Holders()); got != "map[100:start 101:destroy]" {
		t.Error(got)
	}
	unlock()
	other()
	if _, err := l.TryLock(100, "stop"); err != nil || releases != 2 {
		t.Errorf("after both unlocks: %v, Released was called %d times", err, releases)
	}
}

func TestTaskHoldsGuestLockUntilItFinishes(t *testing.T) {
	n := agenttest.NewNode(t)
	end := make(chan struct{})
	upid, err := n.Member.Power.Tasks.Start(t.Context(), "qmstart", 100, "start", func(
		context.Context, *task.Task,
	) error {
		<-end
		return nil
	})
	testutil.Must(t, err)
	if _, err := n.Member.Power.Tasks.Start(t.Context(), "qmstop", 100, "stop", nil); !errors.Is(err, model.ErrBusy) {
		t.Errorf("a second task: %v", err)
	}
	close(end)
	testutil.Must(t, n.Agent.Tasks.Wait(t.Context(), upid))
	if held := n.Member.Worker.Locks.Holders(); len(held) > 0 {
		t.Errorf("still held: %v", held)
	}
}
