package agent

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// kept is a storage that has nothing but the names of volumes and their snapshots.
type kept struct {
	replicate.Storage
	volumes map[string]storage.Lineage
	broken  error
}

func (k *kept) Lineage(_ context.Context, v string) (storage.Lineage, error) {
	l, ok := k.volumes[v]
	if !ok {
		return l, model.Errorf(storage.ErrNotFound, "no %s", v)
	}
	return l, nil
}

func (k *kept) Promote(_ context.Context, v string) error {
	k.volumes[v] = storage.Lineage{Marks: k.volumes[v].Marks}
	return k.broken
}

func (k *kept) Demote(_ context.Context, v, _ string) error {
	k.volumes[v] = storage.Lineage{Replica: true, Marks: k.volumes[v].Marks}
	return nil
}

func (k *kept) Rename(_ context.Context, v, to string) error {
	k.volumes[to] = k.volumes[v]
	delete(k.volumes, v)
	return nil
}

func (k *kept) Snapshot(_ context.Context, v, name string) error {
	k.volumes[v] = storage.Lineage{Marks: append(slices.Clone(k.volumes[v].Marks), storage.Mark{Snapshot: name, ID: name})}
	return nil
}

func (k *kept) SendSince(_ context.Context, _, _, to string, w io.Writer) error {
	_, err := io.WriteString(w, to)
	return err
}

func (k *kept) ReceiveInto(_ context.Context, v string, r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	k.volumes[v] = storage.Lineage{Replica: true, Marks: []storage.Mark{{Snapshot: string(b), ID: string(b)}}}
	return err
}

// lastSeen answers for the liveness of all other nodes.
type lastSeen struct {
	verdict lease.Verdict
	silent  time.Duration
	back    bool
}

func (h *lastSeen) Online(string) bool                            { return h.back }
func (h *lastSeen) Verdict(string) (lease.Verdict, time.Duration) { return h.verdict, h.silent }

const diskOf300 = "tank:vm-300-disk-0"

// lostNode is a node that has copies of guest 300's disk, as it was 30 s before its node n2 was heard of last.
func lostNode(t *testing.T) (*node, *lastSeen, *kept) {
	t.Helper()
	n := newNode(t)
	now := time.Now().Unix()
	n.put(storageCfgKey, "zfspool: tank\n\tpool tank\n\tcontent images\n\ndir: own\n\tpath /srv/own\n\tnodes n2\n\tcontent images,iso\n")
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Votes: 1, MemoryMiB: 4096})))
	n.put(model.GuestConfigKey("n2", 300), "ide2: own:iso/x.iso,media=cdrom\nmemory: 256\nlock: migrate\nunused0: tank:vm-300-disk-7\nvirtio0: "+diskOf300+",size=1G\n")
	n.put(replicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 60\n")
	n.put(model.ReplicationPrefix+"300-0", string(mustJSON(model.ReplicationState{
		Source: "n2", Target: "n1", Try: now, Sync: now - 30, BootID: "b", Clock: 100e6, Volumes: []string{diskOf300},
	})))
	live := model.Live{BootID: "b", Epoch: 3, Seq: 130e6}
	rev := n.put(model.LivePrefix+"n2", string(mustJSON(live)))
	h := &lastSeen{verdict: lease.Verdict{May: true, Reason: "silent for 1m0s", Live: live, Revision: rev}, silent: time.Minute}
	k := &kept{volumes: map[string]storage.Lineage{diskOf300: {Replica: true, Marks: []storage.Mark{{Snapshot: "rep_300-0_1000", ID: "a"}}}}}
	f := n.m.failovers
	f.live, f.takeAfter, f.vanish = h, 0, 0
	f.keeper.Storages = func() (map[string]replicate.Storage, error) { return map[string]replicate.Storage{"tank": k}, nil }
	f.replicas.keeper = f.keeper
	return n, h, k
}

// failover runs the task and returns its error.
func (n *node) failover(r api.FailoverRequest) error {
	n.t.Helper()
	upid, err := n.m.failovers.Failover(n.t.Context(), 300, r)
	if err != nil {
		return err
	}
	return n.a.tasks.Wait(n.t.Context(), upid)
}

func (n *node) failoverRecord(lost string) (f model.Failover) {
	n.t.Helper()
	if text := n.get(model.FailoverKey(300, lost)); text != "" {
		must(n.t, json.Unmarshal([]byte(text), &f))
	}
	return f
}

func TestAGuestOfALostNodeGoesOnFromItsCopies(t *testing.T) {
	n, _, k := lostNode(t)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	must(t, n.failover(api.FailoverRequest{}))
	if got := n.get(model.GuestConfigKey("n1", 300)); got != "ide2: none,media=cdrom\nmemory: 256\nvirtio0: "+diskOf300+",size=1G\n" || n.get(model.GuestConfigKey("n2", 300)) != "" {
		t.Errorf("its file is %q", got)
	}
	if got := n.get(model.LivePrefix + "n2"); !strings.Contains(got, `"epoch":4`) || !strings.Contains(got, "fenced") {
		t.Errorf("the lost node was not cut off: %s", got)
	}
	f := n.failoverRecord("n2")
	if f.To != "n1" || f.Job != "300-0" || f.Snapshot != "rep_300-0_1000" || f.Lost != 31.5 || f.At == 0 || k.volumes[diskOf300].Replica {
		t.Errorf("%+v, and the disk is %+v", f, k.volumes[diskOf300])
	}
}

func TestAGuestStaysWhileItMayRunWhereItWas(t *testing.T) {
	for name, tt := range map[string]struct {
		set  func(n *node, h *lastSeen, k *kept)
		r    api.FailoverRequest
		want string
	}{
		"its node's lease is not over": {func(_ *node, h *lastSeen, _ *kept) {
			h.verdict.May, h.verdict.Reason = false, "silent for 4s of 10.52s"
		}, api.FailoverRequest{AcceptLoss: true, NodeIsOff: true}, "silent for 4s of 10.52s"},
		"it was under no guard": {func(n *node, _ *lastSeen, _ *kept) { n.delete(model.ProtectedPrefix + "300") }, api.FailoverRequest{}, "--node-is-off"},
		"it was under no guard, and its node was heard of": {func(n *node, _ *lastSeen, _ *kept) {
			n.delete(model.ProtectedPrefix + "300")
			n.m.failovers.takeAfter = time.Hour
		}, api.FailoverRequest{NodeIsOff: true}, "ago: switch it off"},
		"its node renews just now": {func(n *node, _ *lastSeen, _ *kept) {
			n.put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":131000000}`)
		}, api.FailoverRequest{}, "heard of just now"},
		"its node comes back before the move": {func(n *node, _ *lastSeen, _ *kept) {
			n.st.onTxn(func(txn store.Txn) error {
				if len(txn.Then) > 2 {
					n.st.onTxn(nil)
					putKey(n.t, n.other, model.LivePrefix+"n2", `{"boot_id":"c","epoch":4}`)
				}
				return nil
			})
		}, api.FailoverRequest{}, "is back"},
		"a migration is undecided": {func(n *node, _ *lastSeen, _ *kept) {
			n.put(model.IntentPrefix+"300", `{"vmid":300,"source":"n2","target":"n3"}`)
		}, api.FailoverRequest{}, "somebody else"},
		"more is lost than allowed": {func(n *node, _ *lastSeen, _ *kept) {
			n.put(replicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 20\n")
		}, api.FailoverRequest{}, "s of what guest 300 wrote would be lost, and replication job 300-0 allows 20s"},
		"its disks have changed names since": {func(n *node, _ *lastSeen, _ *kept) {
			n.put(model.GuestConfigKey("n2", 300), "virtio0: tank:vm-300-disk-1\nvirtio1: "+diskOf300+"\n")
			n.put(model.ReplicationPrefix+"300-0", string(mustJSON(model.ReplicationState{
				Source: "n2", Target: "n1", Sync: time.Now().Unix(), BootID: "b", Volumes: []string{diskOf300, "tank:vm-300-disk-1"}, Keys: []string{"virtio0", "virtio1"},
			})))
		}, api.FailoverRequest{AcceptLoss: true}, "is of what was virtio"},
		"a disk has no copy": {func(n *node, _ *lastSeen, _ *kept) {
			n.put(model.GuestConfigKey("n2", 300), "virtio0: "+diskOf300+"\nvirtio1: tank:vm-300-disk-1\n")
		}, api.FailoverRequest{}, "only node n2 has virtio1 of guest 300"},
		"it would have no disk": {func(n *node, _ *lastSeen, _ *kept) {
			n.put(model.GuestConfigKey("n2", 300), "efidisk0: "+diskOf300+"\nvirtio1: tank:vm-300-disk-1\n")
		}, api.FailoverRequest{AcceptLoss: true}, "there is no copy of tank:vm-300-disk-1"},
		"the copy is not there": {func(_ *node, _ *lastSeen, k *kept) { clear(k.volumes) }, api.FailoverRequest{AcceptLoss: true}, "no tank:vm-300-disk-0"},
	} {
		t.Run(name, func(t *testing.T) {
			n, h, k := lostNode(t)
			n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
			tt.set(n, h, k)
			if err := n.failover(tt.r); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%v, want %q", err, tt.want)
			}
			if n.get(model.GuestConfigKey("n2", 300)) == "" || n.failoverRecord("n2").To != "" {
				t.Error("it was moved")
			}
		})
	}
}

// hanging is a storage that never responds.
type hanging struct{ replicate.Storage }

func (hanging) Lineage(ctx context.Context, _ string) (storage.Lineage, error) {
	<-ctx.Done()
	return storage.Lineage{}, ctx.Err()
}

func TestAFailoverFailsIfTheStorageOfTheReplicasHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, _ := lostNode(t)
		n.m.failovers.keeper.Storages = func() (map[string]replicate.Storage, error) {
			return map[string]replicate.Storage{"tank": hanging{}}, nil
		}
		if err := n.failover(api.FailoverRequest{AcceptLoss: true, NodeIsOff: true}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want a timeout", err)
		}
		if n.get(model.GuestConfigKey("n2", 300)) == "" {
			t.Error("the guest was moved")
		}
	})
}

func TestAPersonsWordStandsForTheProofAndForTheLoss(t *testing.T) {
	n, _, _ := lostNode(t)
	n.put(replicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 0\n")
	must(t, n.failover(api.FailoverRequest{AcceptLoss: true, NodeIsOff: true}))
	if n.get(model.GuestConfigKey("n1", 300)) == "" {
		t.Error("it was not moved")
	}
}

func TestAPersonsWordLeavesBehindWhatHasNoCopy(t *testing.T) {
	n, _, _ := lostNode(t)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.put(model.GuestConfigKey("n2", 300), "lock: rollback\nparent: one\nscsi1: own:300/vm-300-disk-1.raw,replicate=0\nvirtio0: "+diskOf300+"\nvirtio1: tank:vm-300-disk-1\n\n"+
		"[PENDING]\nsata1: tank:vm-300-disk-2\nvirtio0: "+diskOf300+",iothread=1\n")
	must(t, n.failover(api.FailoverRequest{AcceptLoss: true}))
	if got := n.get(model.GuestConfigKey("n1", 300)); got != "parent: one\nvirtio0: "+diskOf300+"\n\n[PENDING]\nvirtio0: "+diskOf300+",iothread=1\n" {
		t.Errorf("its file is %q", got)
	}
}

// Its file systems would be those of the copy, and what it knows of them newer.
func TestAGuestThatSleptDoesNotGoOnFromItsMemoryWithCopiesOfItsDisks(t *testing.T) {
	n, _, _ := lostNode(t)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.put(model.GuestConfigKey("n2", 300), "lock: suspended\nrunningmachine: pc\nvirtio0: "+diskOf300+"\nvmstate: nas:300/vm-300-state.raw\n")
	must(t, n.failover(api.FailoverRequest{AcceptLoss: true}))
	if got := n.get(model.GuestConfigKey("n1", 300)); got != "virtio0: "+diskOf300+"\n" {
		t.Errorf("its file is %q", got)
	}
	if left := n.failoverRecord("n2").Left; left["lock"] != disks.LockSuspended || left["vmstate"] == "" {
		t.Errorf("what it slept with is forgotten: %v", left)
	}
}

// An agent that died between the move and the first start leaves a guest whose copies are no disks yet.
func TestNoGuestStartsFromCopiesThatAreNotAdopted(t *testing.T) {
	n, _, k := lostNode(t)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	k.broken = errors.New("the pool hangs")
	if err := n.failover(api.FailoverRequest{}); err == nil || n.get(model.GuestConfigKey("n1", 300)) == "" || n.failoverRecord("n2").Snapshot != "" {
		t.Fatalf("%v, %+v", err, n.failoverRecord("n2"))
	}
	start := func() error { return n.m.starter.start(t.Context(), startRequest{id: 300, log: t.Logf}) }
	if err := start(); !errors.Is(err, k.broken) {
		t.Errorf("it was started: %v", err)
	}
	k.broken = nil
	_ = start() // there is no ZFS here
	if n.failoverRecord("n2").Snapshot == "" || k.volumes[diskOf300].Replica {
		t.Error("the next start did not go on from the copies")
	}
}

// Otherwise the guest would run nowhere: its copies are gone, and what its node has is the newest.
func TestAGuestWithoutCopiesGoesBackToItsNode(t *testing.T) {
	n, h, k := lostNode(t)
	n.leased(5)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.put(model.GuestConfigKey("n2", 300), strings.Replace(n.get(model.GuestConfigKey("n2", 300)), "migrate", "rollback", 1))
	before := n.get(model.GuestConfigKey("n2", 300))
	k.broken = errors.New("the agent was killed")
	if err := n.failover(api.FailoverRequest{}); err == nil {
		t.Fatal("it goes on from nothing")
	}
	follow := func() {
		t.Helper()
		must(t, n.m.failovers.follow(t.Context(), 300, "n2", n.m.failovers.all()["300/n2"]))
		n.follow()
	}
	h.back = true
	follow()
	if n.get(model.GuestConfigKey("n1", 300)) == "" {
		t.Fatal("it goes back although it could go on from its copies")
	}
	clear(k.volumes)
	h.back = false
	follow()
	if n.get(model.GuestConfigKey("n1", 300)) == "" {
		t.Fatal("it goes back to a node that is not there")
	}
	h.back = true
	n.put(model.LivePrefix+"n2", `{"boot_id":"c","epoch":4}`)
	follow()
	if n.get(model.GuestConfigKey("n1", 300)) != "" || n.get(model.FailoverKey(300, "n2")) != "" {
		t.Errorf("it is still here, and reported: %s", n.get(model.FailoverKey(300, "n2")))
	}
	lines := func(text string) []string { return slices.Sorted(strings.Lines(text)) }
	if diff := cmp.Diff(lines(before), lines(n.get(model.GuestConfigKey("n2", 300)))); diff != "" {
		t.Error("it is not what it was: " + diff)
	}
	if got := n.get(model.ProtectedPrefix + "300"); !strings.Contains(got, "n2") {
		t.Errorf("it is under the guard of %s", got)
	}
}

func TestANewGuestIsNotTakenForTheOneThatWasLost(t *testing.T) {
	n, _, k := lostNode(t)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	k.broken = errors.New("the agent was killed")
	if err := n.failover(api.FailoverRequest{}); err == nil || n.failoverRecord("n2").To == "" {
		t.Fatalf("it went on: %v", err)
	}
	n.delete(replicationCfgKey)
	n.follow()
	_, err := n.m.creation.forget(t.Context(), 300)
	must(t, err)
	if got := n.get(model.FailoverKey(300, "n2")); got != "" {
		t.Errorf("the next guest 300 would be given to n2: %s", got)
	}
}

func TestCopiesThatAreAboutToBeWrittenAreNoneToGoOnFrom(t *testing.T) {
	n, _, _ := lostNode(t)
	jobs, err := n.m.copies.jobs()
	must(t, err)
	must(t, n.m.copies.unusable(t.Context(), jobs[0]))
	n.follow()
	if all, why := copiesOf(n.m.mirror.Snapshot(), 300, "n2", []pveconf.Disk{{Key: "virtio0", Volume: diskOf300}}, time.Now()); len(all) != 0 || !strings.Contains(why, "nothing was copied yet") {
		t.Errorf("%+v: %s", all, why)
	}
	if s := n.m.copies.state("300-0"); s.Source != "n2" || len(s.Volumes) != 1 || !replicate.Next(jobs[0], s, "n2", time.Now()).Before(time.Now().Add(time.Second)) {
		t.Errorf("%+v: the next cycle does not make them anew", s)
	}
}

func TestHAKnowsTheCopiesThatAreNewEnough(t *testing.T) {
	n, _, _ := lostNode(t)
	n.put(haResourcesKey, "vm: 300\n\tstate started\n")
	guest := func() ha.Guest { return haGuests(n.m.mirror.Snapshot(), n.clusterRecords(), "n2")[0] }
	if g := guest(); g.Replicas == nil || len(g.Replicas.Copies) != 1 || g.Replicas.Copies[0].Failover.Lost != 31.5 || len(g.Replicas.Shared) != 0 {
		t.Errorf("%+v", g.Replicas)
	}
	n.put(replicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 20\n")
	if g := guest(); g.Replicas == nil || len(g.Replicas.Copies) != 0 || g.Replicas.Why != "the copies on n1 lack the last 32s, and 20s may be lost" {
		t.Errorf("%+v", g.Replicas)
	}
	n.put(replicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 0\n")
	if g := guest(); g.Replicas != nil {
		t.Errorf("%+v, although nothing may be lost without a word", g.Replicas)
	}
}

func (n *node) clusterRecords() clusterRecords {
	n.t.Helper()
	c, err := readCluster(n.m.mirror.Snapshot(), n.m.worker.book)
	must(n.t, err)
	return c
}

// Here n1 is the node that was lost, and is back.
func TestANodeThatIsBackSetsItsDisksAsideAndThenKeepsCopies(t *testing.T) {
	n, _, k := lostNode(t)
	n.leased(5)
	k.volumes[diskOf300] = storage.Lineage{Marks: []storage.Mark{{Snapshot: "rep_300-0_1000", ID: "a"}}}
	n.put(model.FailoverKey(300, "n1"), string(mustJSON(model.Failover{To: "n2", At: 1e9, Job: "300-0", Volumes: []string{diskOf300}})))
	follow := func() {
		t.Helper()
		rec := n.m.failovers.all()["300/n1"]
		must(t, n.m.failovers.follow(t.Context(), 300, "n1", rec))
	}
	follow()
	if len(k.volumes) != 1 || k.volumes[diskOf300].Replica {
		t.Fatalf("the newest disks there are were set aside: %v", k.volumes)
	}
	if err := n.m.copies.replicas.may("n2", 300); !errors.Is(err, model.ErrBusy) {
		t.Errorf("copies are taken before the disks are set aside: %v", err)
	}
	f := n.failoverRecord("n1")
	f.Snapshot = "rep_300-0_1000"
	n.put(model.FailoverKey(300, "n1"), string(mustJSON(f)))
	there := n.m.failovers.keeper.Storages
	tasks := func() int { all, _ := n.a.tasks.ListTasks(t.Context()); return len(all) }
	before := tasks()
	n.m.failovers.keeper.Storages = func() (map[string]replicate.Storage, error) { return nil, errors.New("no pool") }
	if err := n.m.failovers.follow(t.Context(), 300, "n1", n.m.failovers.all()["300/n1"]); err == nil || tasks() != before {
		t.Errorf("%v; a task was started that can only fail", err)
	}
	n.m.failovers.keeper.Storages = there
	n.put(model.GuestConfigKey("n2", 300), "memory: 256\n") // whose disk has moved
	refused(t, n.m.roles.Storages.RemoveStorage(t.Context(), "tank"), model.ErrBusy, "storage 'tank' holds tank:vm-300-disk-0, which node n1 has not set aside since it was lost with guest 300: switch that node on, or take it out with `sauh cluster remove n1`")
	follow()
	f = n.failoverRecord("n1")
	if !f.Settled || len(f.Kept) != 1 || f.Kept[0].Volume != "tank:vm-300-lost-1000000000-disk-0" || !k.volumes[diskOf300].Replica {
		t.Fatalf("%+v, %v", f, k.volumes)
	}
	must(t, n.m.copies.replicas.may("n2", 300))
	follow()
	if !n.failoverRecord("n1").Settled {
		t.Error("the report went before the disks did")
	}
	for i, vanish := range []func(){
		func() { delete(k.volumes, f.Kept[0].Volume) }, // by a person
		func() { must(t, n.m.roles.Storages.RemoveStorage(t.Context(), "tank")) },
	} {
		n.put(model.FailoverKey(300, "n1"), string(mustJSON(f)))
		vanish()
		follow()
		if got := n.get(model.FailoverKey(300, "n1")); got != "" {
			t.Errorf("%d: they are gone, and still reported: %s", i, got)
		}
	}
}

func TestAJobTurnsRoundWhenTheLostNodeIsBack(t *testing.T) {
	n, _, _ := lostNode(t)
	file := n.get(model.GuestConfigKey("n2", 300))
	n.delete(model.GuestConfigKey("n2", 300))
	n.put(model.GuestConfigKey("n1", 300), file)
	f := model.Failover{To: "n1", Job: "300-0", Snapshot: "rep_300-0_1000"}
	for _, settled := range []bool{false, true, true} {
		f.Settled = settled
		n.put(model.FailoverKey(300, "n2"), string(mustJSON(f)))
		must(t, n.m.failovers.follow(t.Context(), 300, "n2", n.m.failovers.all()["300/n2"]))
		n.follow()
		jobs, err := pveconf.ParseReplications([]byte(n.get(replicationCfgKey)))
		must(t, err)
		if want := map[bool]string{false: "n1", true: "n2"}[settled]; jobs[0].Target != want {
			t.Errorf("settled %v: the target is %s, want %s", settled, jobs[0].Target, want)
		}
	}
	if got := n.get(model.ReplicationPrefix + "300-0"); got != "" {
		t.Errorf("what n1 had copied is taken for what n2 has: %s", got)
	}
	n.delete(model.NodePrefix + "n2")
	must(t, n.m.failovers.follow(t.Context(), 300, "n2", n.m.failovers.all()["300/n2"]))
	if got := n.get(model.FailoverKey(300, "n2")); got != "" {
		t.Errorf("disks of a node that is no member any more are reported: %s", got)
	}
}

// HA does not start it, so nothing else would make its copies its own before something is done with them.
func TestAStoppedHAGuestThatIsTakenOverByHandHasItsDisksAtOnce(t *testing.T) {
	n, _, k := lostNode(t)
	n.put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.put(haResourcesKey, "vm: 300\n\tstate stopped\n")
	must(t, n.failover(api.FailoverRequest{Start: true}))
	if f := n.failoverRecord("n2"); f.Snapshot == "" || k.volumes[diskOf300].Replica {
		t.Errorf("%+v, and the disk is %+v", f, k.volumes[diskOf300])
	}
}
