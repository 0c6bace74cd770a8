package agent_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// machine is a complete agent that can be stopped and started. It has no guard (the node's self-fencing daemon).
type machine struct {
	*client.Client
	t     *testing.T
	opts  agent.Options
	agent *agent.Agent
	stop  func()
}

func newMachine(t *testing.T, number int) *machine {
	m := &machine{t: t, opts: agenttest.NewAgentAt(t).Opts}
	m.opts.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})).With("node",
		number)
	// Here, the lease timing only sets how long a recovery watches for the lost nodes, and how often nodes poll.
	m.opts.Lease = lease.Params{
		Lease: time.Second, Renew: 100 * time.Millisecond, Watchdog: 300 * time.Millisecond,
		FreezeMargin: 100 * time.Millisecond, InFlight: 100 * time.Millisecond, ClockErrorPPM: 1000,
	}
	config := fmt.Sprintf(`{"node":"n%d","mgmt":"127.0.1.%[1]d","cluster":"127.0.2.%[1]d","bridge":"vmbr0"}`, number)
	testutil.Must(t, os.WriteFile(m.opts.Paths.Config, []byte(config), 0o600))
	m.Client = client.New(client.Options{Socket: m.opts.Paths.APISocket()})
	m.start()
	return m
}

func (m *machine) start() {
	a := emulatingAgent(m.t, m.opts)
	ctx, cancel := context.WithCancel(m.t.Context())
	ended := make(chan error)
	go func() { ended <- a.Run(ctx) }()
	m.agent, m.stop = a, sync.OnceFunc(func() { cancel(); testutil.Must(m.t, <-ended) })
	m.t.Cleanup(m.stop)
	testutil.Eventually(m.t, "the agent responds", func() bool { _, err := m.Version(ctx); return err == nil })
}

// awaitMembership waits until the agent runs as a cluster member, and frees its port on 127.0.0.1 for the next agent.
func (m *machine) awaitMembership(quorate bool) {
	m.t.Helper()
	testutil.Eventually(m.t, fmt.Sprint("the node is a member, and quorate is ", quorate), func() bool {
		st, err := m.ClusterStatus(m.t.Context())
		return err == nil && st.Quorate == quorate
	})
	_ = testutil.Value(m.agent.Member())(m.t).ReleaseLocalhost() // it may be closed already
}

func (m *machine) join(member *machine) {
	m.t.Helper()
	key := testutil.Value(member.ClusterKey(m.t.Context(), time.Hour))(m.t)
	testutil.Must(m.t, m.Join(m.t.Context(), key.Key, ""))
	m.awaitMembership(true)
}

func (m *machine) setNotes(text string) {
	m.t.Helper()
	testutil.Eventually(m.t, "the notes are written", func() bool {
		_, err := m.Call(m.t.Context(), http.MethodPut, "/cluster/options", url.Values{"description": {text}})
		return err == nil
	})
}

func (m *machine) wantNotes(text string) {
	m.t.Helper()
	testutil.Eventually(m.t, "the notes are "+text, func() bool {
		data, _ := m.Call(m.t.Context(), http.MethodGet, "/cluster/options", nil)
		return strings.Contains(string(data), text)
	})
}

func newCluster(t *testing.T, size int) []*machine {
	nodes := []*machine{newMachine(t, 1)}
	testutil.Must(t, nodes[0].CreateCluster(t.Context(), api.CreateClusterRequest{Name: "test"}))
	nodes[0].awaitMembership(true)
	for number := 2; number <= size; number++ {
		nodes = append(nodes, newMachine(t, number))
		nodes[number-1].join(nodes[0])
	}
	nodes[0].setNotes("before")
	return nodes
}

func TestARecoveredNodeHasQuorumAndALostNodeJoinsAgain(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, nodes := t.Context(), newCluster(t, 2)
	n1, n2 := nodes[0], nodes[1]
	if _, err := n1.Recover(ctx, "test", nil); err == nil || !strings.Contains(err.Error(), "has quorum") {
		t.Errorf("a recovery with quorum: %v", err)
	}
	oldCert := testutil.Value(tls.LoadX509KeyPair(n2.opts.Paths.NodeCert(), n2.opts.Paths.NodeKey()))(t)
	accepted := func() bool {
		config := &tls.Config{Certificates: []tls.Certificate{oldCert}, InsecureSkipVerify: true}
		c := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
		resp, err := c.Get("https://127.0.1.1:8006/api2/json/sauh/cluster/status")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}
	if !accepted() {
		t.Fatal("n1 refuses the certificate of a member")
	}
	n2.stop()
	n1.awaitMembership(false)
	if _, err := n1.Recover(ctx, "other", nil); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a recovery with another cluster's name: %v", err)
	}
	var upid string
	testutil.Eventually(t, "the heartbeats of n2 are old", func() bool {
		upid, _ = n1.Recover(ctx, "test", nil)
		return upid != ""
	})
	testutil.Must(t, n1.agent.Tasks.Wait(ctx, upid))
	n1.awaitMembership(true)
	n1.wantNotes("before")
	if _, err := os.Stat(recovery.OldStore(n1.opts.Paths)); err != nil || accepted() {
		t.Errorf("the old store is missing (%v), or the lost node's certificate still works", err)
	}

	n2.start()
	testutil.Eventually(t, "n2 learns of the recovery", func() bool {
		_, err := n2.ClusterStatus(ctx)
		return err != nil && strings.Contains(err.Error(), "must join again, because node n1 recovered cluster test")
	})
	if _, err := n2.Backup(ctx, "before-recovery"); err != nil {
		t.Errorf("n2 has not kept its configuration: %v", err)
	}
	n2.join(n1)
	n2.wantNotes("before") // this change is not in the new etcd's log
	n2.setNotes("after")
	n1.wantNotes("after")
	if st := testutil.Value(n2.ClusterStatus(ctx))(t); st.ExpectedVotes != 2 || st.Nodes[1].ID != 2 ||
		st.Nodes[1].Lost || accepted() {
		t.Errorf("after the join the old certificate works, or the cluster is %+v", st)
	}
}

func TestInterruptedClusterRecoveryIsAtomic(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, nodes := t.Context(), newCluster(t, 2)
	n1, paths := nodes[0], nodes[0].opts.Paths
	backup := testutil.Value(n1.Backup(ctx, ""))(t)
	nodes[1].stop()
	for _, c := range []struct {
		crashAfter string
		steps      int
	}{{"staging", 0}, {"the commit", 1}, {"setting the old store aside", 2}, {"the installation", 3}} {
		t.Log("crash after", c.crashAfter)
		n1.stop()
		source := testutil.Value(
			recovery.NewSource(testutil.Value(dump.Read(strings.NewReader(string(backup.Data))))(t)),
		)(t)
		at := &recovery.Attempt{
			Source: source, Self: source.Nodes[0], Restore: true, Storages: storages.New(storages.Deps{}),
		}
		pending := testutil.Value(at.Stage(ctx, paths, nil))(t)
		for _, step := range []func() error{
			func() error { return pending.Commit(paths) },
			func() error {
				return errors.Join(os.RemoveAll(recovery.OldStore(paths)),
					os.Rename(paths.StoreData(), recovery.OldStore(paths)))
			},
			func() error { return recovery.Install(paths) },
		}[:c.steps] {
			testutil.Must(t, step())
		}
		n1.start()
		n1.awaitMembership(c.steps > 0)
		n1.wantNotes("before")
		if left, err := recovery.Committed(paths); left != nil || err != nil {
			t.Errorf("the journal remains: %v", err)
		}
		if c.steps > 0 {
			n1.setNotes("changed")
		}
	}
}

func TestANodeWithoutAnyConfigurationIsRestored(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, n1 := t.Context(), newCluster(t, 1)[0]
	backup := testutil.Value(n1.Backup(ctx, ""))(t).Data
	other := newMachine(t, 2)
	for want, file := range map[string][]byte{
		"is working on node n1": backup, "not a complete": backup[:len(backup)/2],
	} {
		if _, err := other.Restore(ctx, api.RestoreRequest{NodeName: "n1"}, file); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	n1.stop()
	testutil.Must(t, os.RemoveAll(n1.opts.Paths.StoreData()))
	n1.start()
	n1.awaitMembership(false) // it starts from its configuration snapshot
	testutil.Value(n1.Restore(ctx, api.RestoreRequest{}, backup))(t)
	n1.awaitMembership(true)

	n1.stop()
	testutil.Must(t,
		errors.Join(os.RemoveAll(n1.opts.Paths.StoreData()), os.RemoveAll(string(recovery.SnapshotsIn(n1.opts.Paths)))))
	n1.start()
	testutil.Eventually(t, "the waiting agent takes the backup", func() bool {
		_, err := n1.Restore(ctx, api.RestoreRequest{}, backup)
		return err == nil
	})
	n1.awaitMembership(true)
	n1.wantNotes("before")
	n1.setNotes("after")
}

func (m *machine) put(key, value string) {
	m.t.Helper()
	agenttest.PutKey(m.t, testutil.Value(m.agent.Member())(m.t).Store, key, value)
}

func (m *machine) get(key string) string {
	kv, _ := testutil.Value(m.agent.Member())(m.t).Cache.Snapshot().Get(key)
	return string(kv.Value)
}

func TestClusterRestoreDoesNotRedoRollbackOrDeleteClone(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, n1 := t.Context(), newCluster(t, 1)[0]
	// The guests belong to a node that is not running, so that nothing acts on their locks during the test.
	rolledBack, cloned := model.GuestConfigKey("n9", 100), model.GuestConfigKey("n9", 101)
	n1.put(rolledBack, "lock: rollback\nparent: old\n\n[old]\nmemory: 64\n")
	n1.put(cloned, "lock: clone\nsnapstate: prepare\nvirtio0: local:101/vm-101-disk-0.raw\n")
	backedUp := model.GuestConfigKey("n9", 102)
	n1.put(backedUp, "lock: backup\nmemory: 64\n")
	ticketKeys := string(state.NewTicketKeys(time.Now()))
	n1.put(state.TicketKeysKey, ticketKeys)
	backup := testutil.Value(n1.Backup(ctx, ""))(t).Data
	if plan := testutil.Value(n1.PlanRecovery(ctx, nil))(t); len(plan.Warnings) != 2 {
		t.Errorf("a recovery warns of %q", plan.Warnings)
	}
	n1.stop()

	n2 := newMachine(t, 2)
	plan := testutil.Value(n2.Restore(ctx, api.RestoreRequest{NodeName: "n1"}, backup))(t)
	n2.awaitMembership(true)
	for key, want := range map[string]string{
		rolledBack: "guest 100 was being rolled back", cloned: "sauh vm unlock 101",
	} {
		conf := testutil.Value(pveconf.ParseGuest([]byte(n2.get(key))))(t)
		if disks.NeedsReconcile(conf, false) || len(conf.Keys()) == 0 ||
			!strings.Contains(strings.Join(plan.Warnings, "\n"), want) {
			t.Errorf("%s is %q, and the warnings are %q", key, n2.get(key), plan.Warnings)
		}
	}
	if got := n2.get(backedUp); got != "memory: 64\n" {
		t.Errorf("a guest that was being backed up is restored as %q", got)
	}
	if now := n2.get(state.TicketKeysKey); now == ticketKeys || now == "" {
		t.Error("the backup's ticket keys were not replaced")
	}
}

func TestOnlyASurvivorWithoutNewerChangesKeepsItsSharedGuests(t *testing.T) {
	for name, c := range map[string]struct {
		outdated bool
		want     []string
	}{"current backup": {false, []string{"n2"}}, "outdated backup": {true, nil}} {
		t.Run(name, func(t *testing.T) {
			if !inOwnNamespaces(t) {
				return
			}
			ctx, nodes := t.Context(), newCluster(t, 2)
			backup := testutil.Value(nodes[0].Backup(ctx, ""))(t).Data
			if c.outdated {
				nodes[0].setNotes("after") // this change stands for a migration to n2
				nodes[1].wantNotes("after")
			}
			survivor := testutil.Value(nodes[1].agent.Member())(t).Generation
			nodes[0].stop()
			nodes[1].awaitMembership(false)

			fresh := newMachine(t, 1)
			plan := testutil.Value(fresh.Restore(ctx, api.RestoreRequest{Survivors: []string{"n2"}}, backup))(t)
			testutil.Eventually(t, "n2 learns of the restore", func() bool { return survivor.Successor() != nil })
			warned := strings.Contains(strings.Join(plan.Warnings, "\n"), "n2 has a different configuration")
			if got := survivor.Successor().Survivors; !slices.Equal(got, c.want) || warned != c.outdated {
				t.Errorf("the survivors are %v, want %v; the warnings are %q", got, c.want, plan.Warnings)
			}
		})
	}
}

func TestRestoreWorksWhenClusterRecoveryIsImpossible(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, nodes := t.Context(), newCluster(t, 2)
	n1 := nodes[0]
	backup := testutil.Value(n1.Backup(ctx, ""))(t).Data
	n1.put(state.CAKeyKey, "damaged")
	testutil.Eventually(t, "n1 sees the change", func() bool { return n1.get(state.CAKeyKey) == "damaged" })
	nodes[1].stop()
	n1.awaitMembership(false)
	if _, err := n1.Recover(ctx, "test", nil); err == nil || !strings.Contains(err.Error(), "sauh cluster restore") {
		t.Fatalf("a recovery without the CA's key: %v", err)
	}
	testutil.Eventually(t, "the restore is accepted", func() bool {
		_, err := n1.Restore(ctx, api.RestoreRequest{}, backup)
		return err == nil
	})
	n1.awaitMembership(true)
}
