package removal_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// fixture is n1 in a cluster whose node n2 has been unresponsive for a minute. n2 owns guest 300, which n1 has a
// replica of.
type fixture struct {
	*agenttest.Node
	seen *agenttest.LastSeen
}

func newFixture(t *testing.T) fixture {
	n, seen, _ := agenttest.NewFailoverNode(t)
	n.Member.Removal.Liveness, n.Member.Removal.TakeoverDelay = seen, 0
	n.Member.Removal.RemoveNode = n.Member.Membership.DropNode
	return fixture{n, seen}
}

func (n fixture) remove() error {
	defer n.Sync()
	return n.Run(n.Member.Removal.ForceRemove(n.T.Context(), "n2"))
}

func (n fixture) restore(id model.VMID, r api.RestoreOrphanRequest) error {
	return n.Run(n.Member.Removal.RestoreOrphan(n.T.Context(), id, r))
}

func (n fixture) orphans() []api.OrphanedGuest {
	return testutil.Value(n.Member.Removal.Orphans(n.T.Context()))(n.T)
}

// addShared gives n2 a guest with a disk on shared storage, and returns the storage's directory and the volume.
func (n fixture) addShared(id model.VMID) (dir, volume string) {
	name := "nas" + id.String()
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"\n")
	dir = n.Storage(name, "\tshared 1\n")
	volume = fmt.Sprintf("%s:%s/vm-%[2]s-disk-0.raw", name, id)
	testutil.Must(n.T, os.MkdirAll(filepath.Join(dir, "images", id.String()), 0o700))
	testutil.Must(n.T, os.WriteFile(filepath.Join(dir, "images", id.String(), "vm-"+id.String()+"-disk-0.raw"),
		make([]byte, 512), 0o600))
	n.Put(model.GuestConfigKey("n2", id), "memory: 64\nvirtio0: "+volume+"\n")
	return dir, volume
}

func TestRemovalRefusesLiveNodeAndWaitsAfterItsLastHeartbeat(t *testing.T) {
	n := newFixture(t)
	removal := n.Member.Removal
	removal.TakeoverDelay = time.Minute // equal to the time since the node's last renewal
	removal.LivenessSignals = func(string) []fence.Sign {
		return []fence.Sign{{Kind: fence.Heartbeat, At: sys.BootTime()}}
	}
	testutil.WantError(t, n.remove(), model.ErrBusy,
		"node n2 is still running: it is sending heartbeats; power it off, or repair its connection to the cluster")

	last := sys.BootTime()
	removal.TakeoverDelay = 300 * time.Millisecond
	removal.LivenessSignals = func(string) []fence.Sign { return []fence.Sign{{Kind: fence.Heartbeat, At: last}} }
	testutil.Must(t, n.remove())
	if waited := sys.BootTime() - last; waited < removal.TakeoverDelay {
		t.Errorf("the node was removed %v after its last heartbeat", waited)
	}
}

func TestAnInterruptedRemovalOfThousandsOfGuestsContinues(t *testing.T) {
	n := newFixture(t)
	for first := model.VMID(1000); first < 3000; first += 500 {
		var txn store.Txn
		for id := first; id < first+500; id++ {
			text := "memory: 64\n"
			if id < 1020 {
				text += "#" + strings.Repeat("x", 100<<10) + "\n"
			}
			key := model.GuestConfigKey("n2", id)
			txn.If, txn.Then = append(txn.If, store.Cond{Key: key}), append(txn.Then, store.Put(key, []byte(text)))
		}
		testutil.Value(n.Other.Txn(t.Context(), txn))(t)
	}
	count := 0
	n.Store.OnTxn(func(txn store.Txn) error {
		if size := len(state.MustJSON(txn)); len(txn.If) > 1000 || size > 1536<<10 {
			t.Errorf("a transaction has %d conditions and %d bytes", len(txn.If), size)
		}
		if count++; count == 8 {
			return store.ErrNoQuorum
		}
		return nil
	})
	wantRefusal(t, n.remove(), "run the command again")
	if left := len(n.Member.Guests.Of("n2")); left == 0 || left+len(n.orphans()) != 2001 {
		t.Fatalf("%d guests are left and %d are orphaned", left, len(n.orphans()))
	}
	live := testutil.Value(n.Other.Get(t.Context(), model.LivePrefix+"n2", store.Linearizable))(t)
	n.seen.Result.Revision, n.seen.Result.Live.Fenced = live.ModRevision, true
	testutil.Must(t, n.remove())
	if len(n.orphans()) != 2001 || n.Get(model.NodePrefix+"n2") != "" {
		t.Errorf("%d guests are orphaned, and the node's record is %q", len(n.orphans()), n.Get(model.NodePrefix+"n2"))
	}
}

func TestRunningNodeIsNotRemoved(t *testing.T) {
	n := newFixture(t)
	wantRefusal(t, n.Member.Membership.DropNode(t.Context(), "n2"), "`sauh cluster remove n2 --force`")
	n.seen.Back = true
	wantRefusal(t, n.remove(), "n2 is online")
	n.seen.Back = false
	n.Store.OnTxn(func(txn store.Txn) error {
		if strings.HasPrefix(txn.Then[0].Key, model.OrphanPrefix) {
			agenttest.PutKey(t, n.Other, model.LivePrefix+"n2", `{"boot_id":"b","epoch":4,"seq":1}`)
		}
		return nil
	})
	wantRefusal(t, n.remove(), "responding again")
	if len(n.orphans()) != 0 || n.Get(model.NodePrefix+"n2") == "" {
		t.Error("a node that returned lost its guests or its membership")
	}
}

func TestOnlyAGuestThatIsKnownToBeStoppedIsRestoredWithoutConfirmation(t *testing.T) {
	n := newFixture(t)
	dir, _ := n.addShared(101)
	n.addShared(102)
	n.Put(model.ProtectedPrefix+"101", `{"node":"n2"}`)
	want := n.Get(model.GuestConfigKey("n2", 102))
	testutil.Must(t, n.remove())

	testutil.Must(t, n.restore(101, api.RestoreOrphanRequest{}))
	marker := testutil.Value(os.ReadFile(filepath.Join(dir, ".sauh", "fence", n.Member.Protector.MarkerName("n2"))))(t)
	if string(marker) != "4\n" || n.Get(model.ProtectedPrefix+"101") != "" {
		t.Errorf("the fence marker is %q, and the protection %q", marker, n.Get(model.ProtectedPrefix+"101"))
	}
	wantRefusal(t, n.restore(102, api.RestoreOrphanRequest{AcceptLoss: true}), "--node-is-off")
	testutil.Must(t, n.restore(102, api.RestoreOrphanRequest{NodeIsOff: true}))
	if got := n.Get(model.GuestConfigKey("n1", 102)); got != want {
		t.Errorf("the configuration is %q, want %q", got, want)
	}
	wantRefusal(t, n.restore(102, api.RestoreOrphanRequest{}), "is not orphaned")
}

func TestOrphanRestoreKeepsDisksOnUnreachableSharedStorage(t *testing.T) {
	n, force := newFixture(t), api.RestoreOrphanRequest{AcceptLoss: true, NodeIsOff: true}
	dir, _ := n.addShared(101)
	testutil.Must(t, n.remove())
	testutil.Must(t, os.RemoveAll(dir))
	wantRefusal(t, n.restore(101, force), "`sauh storage set nas101 --disable`")

	n.Put(state.StorageCfgKey,
		strings.Replace(n.Get(state.StorageCfgKey), "\tshared 1\n", "\tshared 1\n\tdisable 1\n", 1))
	testutil.Must(t, n.restore(101, force))
	if got := n.Get(model.GuestConfigKey("n1", 101)); got != "memory: 64\n" {
		t.Errorf("the configuration is %q", got)
	}
}

func TestARestoreSuggestsMountingALocalStorageAndCleansTheBootOrder(t *testing.T) {
	n := newFixture(t)
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"\ndir: unmounted\n\tpath "+filepath.Join(t.TempDir(),
		"none")+"\n\tcontent images\n")
	n.Put(model.GuestConfigKey("n2", 101),
		"boot: order=virtio0\nmemory: 64\nvirtio0: unmounted:101/vm-101-disk-0.raw\n")
	testutil.Must(t, n.remove())
	wantRefusal(t, n.restore(101, api.RestoreOrphanRequest{}), "mount or repair the storage")
	testutil.Must(t, n.restore(101, api.RestoreOrphanRequest{AcceptLoss: true}))
	if got := n.Get(model.GuestConfigKey("n1", 101)); got != "memory: 64\n" {
		t.Errorf("the configuration is %q", got)
	}
}

func TestNodeRemovalRotatesTicketSigningKeys(t *testing.T) {
	n, now := newFixture(t), time.Now()
	accepted := func(signer access.Keys) bool {
		keys := testutil.Value(n.Member.Backend.Access.AccessDB())(t).Keys
		_, err := keys.Verify(signer.Ticket(access.Session{User: access.Root}, "", now),
			func(string) string { return "" }, now)
		return err == nil
	}
	known := testutil.Value(rest.SigningKeys(t.Context(), n.Member.Backend.Access))(t)
	if !accepted(known) {
		t.Fatal("a ticket is refused before the removal")
	}
	testutil.Must(t, n.remove())
	if accepted(known) || !accepted(testutil.Value(rest.SigningKeys(t.Context(), n.Member.Backend.Access))(t)) {
		t.Error("the old key still works, or the new one does not")
	}
}

func TestARestoreNamesMissingDisksAndUsesReplicas(t *testing.T) {
	n := newFixture(t)
	n.Put(model.GuestConfigKey("n2", 300),
		"ide2: own:iso/x.iso,media=cdrom\nlock: migrate\nscsi1: own:300/vm-300-disk-1.raw,replicate=0\n"+
			"virtio0: "+agenttest.DiskOf300+"\n")
	testutil.Must(t, n.remove())
	err := n.restore(300, api.RestoreOrphanRequest{})
	for _, want := range []string{
		"scsi1 (own:300/vm-300-disk-1.raw) is missing", "replicas from", "--accept-loss", "--node-is-off",
	} {
		wantRefusal(t, err, want)
	}
	testutil.Must(t, n.restore(300, api.RestoreOrphanRequest{AcceptLoss: true, NodeIsOff: true}))
	if got := n.Get(model.GuestConfigKey("n1", 300)); got != "ide2: none,media=cdrom\nvirtio0: "+agenttest.DiskOf300+
		"\n" {
		t.Errorf("the configuration is %q", got)
	}
	testutil.Must(t, n.Member.Failovers.PromoteReplicas(t.Context(), 300, t.Logf))
	if got := n.Get(model.FailoverKey(300, "n2")); !strings.Contains(got, "rep_300-0_1000") {
		t.Errorf("the replica was not promoted: %s", got)
	}
}

func TestAnOrphanKeepsItsIDDisksAndSettingsUntilItIsDiscarded(t *testing.T) {
	n, ctx := newFixture(t), t.Context()
	_, volume := n.addShared(100)
	settings := map[string]string{
		state.GuestFirewallKey(100): "[OPTIONS]\nenable: 1\n",
		state.HAResourcesKey:        "vm: 100\n\tstate started\n",
		state.UserCfgKey:            "pool:shop::100::\n",
		state.ReplicationCfgKey:     "local: 100-0\n\ttarget n1\n",
	}
	for key, text := range settings {
		n.Put(key, text)
	}
	testutil.Must(t, n.remove())
	for key, text := range settings {
		if got := n.Get(key); got != text {
			t.Errorf("%s is %q after the removal", key, got)
		}
	}
	b := n.Member.Backend
	wantRefusal(t, n.Create(100), "sauh vm orphan discard 100")
	if id := testutil.Value(b.Guests.NextID(ctx))(t); id != 101 {
		t.Errorf("the next free ID is %s", id)
	}
	if _, err := b.Guests.Owner(ctx, 100); !errors.As(err, new(model.OrphanedError)) {
		t.Errorf("a look-up returns %v", err)
	}
	wantRefusal(t, n.Run(b.Storages.DeleteVolume(ctx, volume)), "orphaned guest 100")
	wantRefusal(t, b.Storages.RemoveStorage(ctx, "nas100"), "sauh vm orphan discard 100")

	testutil.Must(t, b.Removal.DiscardOrphan(ctx, 100))
	for key := range settings {
		if got := n.Get(key); strings.Contains(got, "100") || strings.Contains(got, "enable") {
			t.Errorf("%s is %q after the discard", key, got)
		}
	}
	testutil.Must(t, n.Run(b.Storages.DeleteVolume(ctx, volume)))
	testutil.Must(t, n.Create(100))
}

func TestRemovalReportsReferencesToNodeAndDeletesItsState(t *testing.T) {
	n, ctx := newFixture(t), t.Context()
	n.Put(state.HARulesKey, "node-affinity: near\n\tresources vm:300\n\tnodes n2:2,n1:1\n")
	n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n")
	n.Put(model.ReplicationPrefix+"100-0", `{"source":"n1","target":"n2","sync":1}`)
	n.Put(model.HARequestPrefix+"n2", `{"maintenance":true}`)
	bmc := "ipmi: %s\n\tnode n2\n\taddress 192.0.2.1\n\tuser admin\n\tpassword-file priv/fence/n2\n\n"
	n.Put(state.FenceCfgKey, fmt.Sprintf(bmc, "a")+fmt.Sprintf(bmc, "b"))
	var commands []string
	for _, r := range testutil.Value(n.Member.Removal.PlanRemoval(ctx, "n2"))(t).References {
		commands = append(commands, r.Command)
	}
	want := []string{
		"sauh replication remove 100-0 --force", "sauh storage remove own", "sauh ha rules set near --nodes n1:1",
		"sauh ha fence remove a", "sauh ha fence remove b",
	}
	if diff := cmp.Diff(want, commands); diff != "" {
		t.Error(diff)
	}
	testutil.Must(t, n.remove())
	testutil.Must(t, n.Member.Backend.Fencing.RemoveFenceMethod(ctx, "a")) // although b still names the removed node

	before := n.Member.Heartbeats.Keys()
	testutil.Must(t, n.Member.Removal.CleanUp(ctx, "n2"))
	if left := n.Get(model.HARequestPrefix+"n2") + n.Get(model.ReplicationPrefix+"100-0"); left != "" {
		t.Errorf("a new n2 would inherit %s", left)
	}
	if cmp.Equal(before, n.Member.Heartbeats.Keys()) {
		t.Error("the removed node still has the key of the heartbeats")
	}
}

func wantRefusal(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got %v, want an error with %q", err, part)
	}
}
