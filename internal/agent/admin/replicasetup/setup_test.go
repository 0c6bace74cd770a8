package replicasetup_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// fixture is n1 of three nodes with the shared storage nas and the local storage own, and the stopped guest 100.
type fixture struct {
	*agenttest.Node
	t *testing.T
	// free has the free space of the storage own on the other nodes that can use it.
	free map[string]int64
	// volume is the guest's disk.
	volume string
}

func newFixture(t *testing.T, storage, more string) *fixture {
	agenttest.RequireQEMUImg(t)
	f := &fixture{Node: agenttest.NewNode(t), t: t, free: map[string]int64{"n2": 1 << 40, "n3": 1 << 40}}
	f.Put(state.StorageCfgKey, fmt.Sprintf("dir: own\n\tpath %s\n\tcontent images,iso,snippets\n\n"+
		"dir: nas\n\tpath %s\n\tcontent images\n\tshared 1\n", t.TempDir(), t.TempDir()))
	for i, name := range []string{"n1", "n2", "n3"} {
		f.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{
			Name: name, ID: i + 1, Votes: 1, MemoryMiB: 8192, CPUs: 4, Level: ha.Level,
		})))
		f.Put(model.LivePrefix+name, string(state.MustJSON(model.Live{BootID: "b", Epoch: 1, Seq: 1})))
	}
	f.Member.ReplicaSetup.FreeSpace = func(_ context.Context, node, _ string) (int64, error) {
		if free, ok := f.free[node]; ok {
			return free, nil
		}
		return 0, errors.New("its pool is missing")
	}
	f.volume = f.Allocate(storage, 100)
	f.Put(model.GuestConfigKey("n1", 100), "memory: 64\nvirtio0: "+f.volume+",size=1M\n"+more)
	return f
}

func (f *fixture) run(table string) {
	f.t.Helper()
	clitest.Run(f.t, f.Member.Backend, table)
	f.Sync()
}

// post sends a request as root, or with an API token, and returns the status and the body.
func (f *fixture) post(ctx context.Context, token, path, form string) string {
	if token == "" {
		ctx = rest.WithLocal(ctx)
	}
	r := httptest.NewRequestWithContext(ctx, "POST", "https://n1"+api.Prefix+path, strings.NewReader(form))
	if token != "" {
		r.Header.Set("Authorization", "PVEAPIToken="+token)
	}
	w := httptest.NewRecorder()
	f.Member.Handler.ServeHTTP(w, r)
	return fmt.Sprint(w.Code, " ", w.Body)
}

// want compares the words of replication.cfg and ha/resources.cfg.
func (f *fixture) want(jobs, resources string) {
	f.t.Helper()
	for key, want := range map[string]string{state.ReplicationCfgKey: jobs, state.HAResourcesKey: resources} {
		if got := strings.Join(strings.Fields(f.Get(key)), " "); got != want {
			f.t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
}

const (
	jobToN2 = "local: 100-0 mode sync target n2"
	stopped = "vm: 100 state stopped"
)

func TestHAAddCreatesSyncReplicationJobToASuitableNode(t *testing.T) {
	for name, tt := range map[string]struct {
		free map[string]int64
		want string
	}{
		"storage": {map[string]int64{"n3": 1 << 40}, "n3"},
		"space":   {map[string]int64{"n2": 1, "n3": 1 << 40}, "n3"},
		"thin":    {map[string]int64{"n2": 1}, "n2"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "own", "")
			f.free = tt.free
			f.run("sauh ha add 100 --state stopped => it gets its replica in the background")
			f.want("local: 100-0 mode sync target "+tt.want, stopped)
		})
	}
}

func TestTheGuestsOfANodeAreReplicatedToDifferentNodes(t *testing.T) {
	f := newFixture(t, "own", "")
	f.Put(model.GuestConfigKey("n1", 101), "memory: 4096\nvirtio0: "+f.Allocate("own", 101)+"\n")
	f.run("sauh replication add 101 => replicated to node n2\nsauh replication add 100 => replicated to node n3")
}

func TestARefusedHAAddCreatesNothing(t *testing.T) {
	for row, config := range map[string]string{
		"--after vm:999 => vm:999, which is not an HA resource": "",
		"=> cache=unsafe.*--schedule":                           "scsi1: own:100/vm-100-disk-5.raw,cache=unsafe\n",
		"=> scsi1 is on storage own.*replicate=0":               "scsi1: own:100/vm-100-disk-5.raw,replicate=0\n",
	} {
		f := newFixture(t, "own", config)
		f.run("! sauh ha add 100 " + row)
		f.want("", "")
	}
	f := newFixture(t, "own", "")
	clear(f.free)
	f.run("! sauh ha add 100 => no node can hold a replica.*its pool is missing")
	f.want("", "")
}

func TestHAAddIgnoresLocalVolumesThatRecoveryOmits(t *testing.T) {
	f := newFixture(t, "nas", "ide2: own:iso/x.iso,media=cdrom\nunused0: own:100/vm-100-disk-5.raw\n"+
		"hookscript: own:snippets/hook.sh\ncicustom: user=own:snippets/user.yaml\nlock: suspended\n"+
		"vmstate: own:100/vm-100-state-suspend.raw\n\n[PENDING]\nscsi1: own:100/vm-100-disk-6.raw\n")
	got := f.post(t.Context(), "", "/cluster/ha/resources", "sid=100&state=stopped")
	if !strings.HasPrefix(got, `200 {"data":null}`) {
		t.Errorf("got %s, want the response of Proxmox VE", got)
	}
	f.want("", stopped)
}

func TestHAAddWaitsForTheFirstSyncOfAnExistingJobWithoutItsClient(t *testing.T) {
	f := newFixture(t, "own", "")
	f.run("sauh replication add 100 --to n2")
	t.Cleanup(f.AddRunning(100))
	ctx, leave := context.WithCancel(t.Context())
	response := f.post(ctx, "", "/cluster/ha/resources", "sid=100")
	leave()
	var task struct{ Data string }
	testutil.Must(t, json.Unmarshal([]byte(strings.TrimPrefix(response, "200")), &task))
	f.want(jobToN2, "vm: 100 state started")
	logged := func(text string) bool {
		lines, _, _ := f.Agent.Tasks.TaskLog(t.Context(), task.Data, 0, 0)
		return strings.Contains(fmt.Sprint(lines), text)
	}
	testutil.Eventually(t, "the task waits", func() bool { return logged("waiting for the first sync") })
	if logged("has a replica") {
		t.Error("the task has not waited")
	}
	r := replica.Syncing(replica.Stale(replica.Record{}, "n1", "n2", 1), map[string]string{f.volume: "id"})
	r = replica.InSync(r, []string{f.volume}, []string{"virtio0"}, time.Now().Unix())
	f.Put(model.ReplicationPrefix+"100-0", string(state.MustJSON(r)))
	testutil.Must(t, f.Agent.Tasks.Wait(t.Context(), task.Data))
}

func TestHAAddSuggestsFixForUnusableReplicationJob(t *testing.T) {
	f := newFixture(t, "own", "")
	f.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n")
	f.run(`
! sauh ha add 100 => sauh replication set 100-0 --mode sync.*--max-loss
sauh replication set 100-0 --max-loss 60 --disable
! sauh ha add 100 => --disable=false
sauh replication set 100-0 --disable=false
sauh ha add 100 --state stopped`)
}

func TestHAKeepsManagingAGuestWhoseDisksMove(t *testing.T) {
	f := newFixture(t, "nas", "")
	f.run("sauh ha add 100 --state stopped")
	f.Store.OnTxn(func(txn store.Txn) error {
		for _, op := range txn.Then {
			if op.Key == state.HAResourcesKey {
				t.Errorf("the HA resources become %q", op.Value)
			}
		}
		return nil
	})
	f.run(`
! sauh replication add 100 --move-to nas => is shared
! sauh replication add 100 --move-to none => does not exist
! sauh replication add 100 --move-to own --to n1 => already on node n1
! sauh replication add 100 --move-to own --mode sync --schedule daily => replicates every write
! sauh replication add 100 --move-to own --max-loss 0 => HA would never use`)
	delete(f.free, "n3")
	f.run("! sauh replication add 100 --move-to own --to n3 => its pool is missing")
	if f.want("", stopped); len(f.Volumes("own")) > 0 {
		t.Errorf("a refused request has created %v", f.Volumes("own"))
	}
	f.run("sauh replication add 100 --move-to own => job 100-0 created")
	f.want(jobToN2, stopped)
	if c := f.GuestConfig(100); !strings.HasPrefix(c["virtio0"], "own:") || c["unused0"] != f.volume {
		t.Errorf("the guest is %v", c)
	}
}

func TestAMoveThatFailsOrIsInterruptedCanBeRepeated(t *testing.T) {
	f := newFixture(t, "nas", "")
	f.run("sauh ha add 100 --state stopped")
	f.Store.OnTxn(func(txn store.Txn) error {
		if len(txn.Then) > 0 && txn.Then[0].Key == model.GuestConfigKey("n1", 100) {
			return errors.New("no space")
		}
		return nil
	})
	f.run("! sauh replication add 100 --move-to own => move virtio0.*no space")
	f.want("", stopped)

	f.Store.OnTxn(func(store.Txn) error { return nil })
	f.Put(state.ReplicationCfgKey, "local: 100-0\n\tmode sync\n\ttarget n2\n") // as after a restart of the agent
	f.run("sauh replication add 100 --move-to own --to n2 => is now on storage own")
	f.want(jobToN2, stopped)
}

func TestASetupNeedsThePrivilegesOfItsSteps(t *testing.T) {
	f := newFixture(t, "own", "")
	f.run("sauh api post /access/users userid=ann@pve")
	var token struct{ Data struct{ Value string } }
	created := f.post(t.Context(), "", "/access/users/ann@pve/token/cli", "privsep=0")
	testutil.Must(t, json.Unmarshal([]byte(strings.TrimPrefix(created, "200")), &token))
	const add, move = "/cluster/ha/resources?sid=100&state=stopped", "/sauh/replication?vmid=100&move-to=own"
	for i, step := range [][3]string{
		{add, "/", "Sys.Console"},
		{add, "/vms", "VM.Replicate"},
		{move, "/vms/100", "VM.Config.Disk"},
		{move, "/storage/own", "Datastore.AllocateSpace"},
		{add},
		{move},
	} {
		path, form, _ := strings.Cut(step[0], "?")
		got := f.post(t.Context(), "ann@pve!cli="+token.Data.Value, path, form)
		if allowed := step[2] == ""; allowed != strings.HasPrefix(got, "200") || !strings.Contains(got, step[2]) {
			t.Fatalf("%v: %s", step, got)
		} else if !allowed {
			f.want("", "")
			f.run(fmt.Sprintf("sauh api post /access/roles roleid=r%d privs=%s\n"+
				"sauh api put /access/acl users=ann@pve roles=r%[1]d path=%[3]s", i, step[2], step[1]))
		}
	}
	f.WaitForTasks()
}
