package audittrail_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func entries(n *agenttest.Node, user string) []audit.Entry {
	n.Sync()
	users, _ := access.Parse(nil)
	return n.Member.Audit.Entries(audit.Query{User: user}, users.Privileges(access.Root))
}

func stored(n *agenttest.Node) (keys, bytes int) {
	for kv := range n.Member.Cache.Snapshot().All(audit.Prefix) {
		keys, bytes = keys+1, bytes+len(kv.Key)+len(kv.Value)
	}
	return keys, bytes
}

func setCores(n *agenttest.Node, user string, cores int, over int64) (int64, error) {
	key := model.GuestConfigKey("n1", 100)
	return n.Member.Store.Txn(audit.WithActor(n.T.Context(), audit.Actor{User: user}), store.Txn{
		If:   []store.Cond{{Key: key, Revision: over}},
		Then: []store.Op{store.Put(key, fmt.Append(nil, "cores: ", cores))},
	})
}

func TestAChangeAndItsEntryAreOneTransaction(t *testing.T) {
	n := agenttest.NewNode(t)
	before := n.Cluster.Revision()
	first := testutil.Value(setCores(n, "joe@pve", 1, 0))(t)
	second := testutil.Value(setCores(n, "joe@pve", 2, first))(t) // the cache may lack the first
	if _, err := setCores(n, "joe@pve", 3, first); !errors.Is(err, store.ErrConflict) {
		t.Fatalf("got %v, want a conflict", err)
	}
	got := entries(n, "joe@pve")
	if second != before+2 || len(got) != 2 ||
		got[0].Subjects[0].Changes[0] != (audit.Change{Key: "cores", Old: "1", New: "2"}) {
		t.Errorf("%d transactions recorded %+v", second-before, got)
	}
}

func TestAFloodIsTrimmedWithoutTheEntriesOfOthers(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Member.Audit.Limit = 16 << 10
	revision := testutil.Value(setCores(n, "ann@pve", 1, 0))(t)
	for i := range 500 {
		revision = testutil.Value(setCores(n, fmt.Sprint("joe@pve!t", i), i+2, revision))(t)
		n.Member.Audit.RecordRequest(audit.Entry{User: "joe@pve", Result: audit.Denied}, time.Now())
	}
	n.Sync()
	n.Member.StartRecording()
	testutil.Eventually(t, "the trail is within its limit", func() bool {
		keys, bytes := stored(n)
		return bytes <= n.Member.Audit.Limit && keys == len(entries(n, ""))
	})
	if len(entries(n, "ann@pve")) != 1 || !strings.Contains(fmt.Sprint(entries(n, "joe@pve")), "{cores 500 501}") {
		t.Errorf("the wrong entries were deleted: %+v", entries(n, ""))
	}
}

func TestRequestsWaitForQuorum(t *testing.T) {
	n := agenttest.NewNode(t)
	before, _ := stored(n)
	refused := make(chan struct{}, 1)
	n.Store.OnTxn(func(store.Txn) error {
		n.Store.OnTxn(nil)
		refused <- struct{}{}
		return store.ErrNoQuorum
	})
	n.Member.Audit.RecordRequest(audit.Entry{User: "joe@pve", Result: audit.OK}, time.Now())
	n.Member.StartRecording()
	<-refused
	testutil.Eventually(t, "the entry is stored", func() bool { keys, _ := stored(n); return keys == before+1 })
	if got := entries(n, "joe"); len(got) != 1 {
		t.Errorf("got %+v", got)
	}
}
