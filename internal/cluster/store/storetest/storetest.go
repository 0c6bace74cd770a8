// Package storetest is the conformance suite of store.Store. Each rule of the contract has a test here, and every
// implementation passes all of them.
//
// The suite does not measure performance or depend on an implementation. Invariant: each test uses its own key prefix,
// so that all can share one cluster. Start reading at [Run].
package storetest

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/host/wait"
)

// Cluster is an implementation under test with the faults that the suite needs.
type Cluster interface {
	// Stores returns the views of at least two nodes of one cluster.
	Stores() []store.Store
	// SetQuorum(false) leaves the first store running without a majority; SetQuorum(true) brings the rest back.
	// The other stores may be new ones afterwards.
	SetQuorum(t *testing.T, ok bool)
	// LoseNextAnswers drops the responses to the first store's next n transaction attempts, which still take effect.
	LoseNextAnswers(n int)
	// Compact drops the history below revision.
	Compact(t *testing.T, revision int64)
}

// waitLimit ends a test that hangs. The contract's one-second limit is not checked here: each implementation tests it
// in simulated time.
const waitLimit = time.Minute

// Run runs the suite on one cluster, which open creates.
func Run(t *testing.T, open func(t *testing.T) Cluster) {
	c := open(t)
	waitWritable(t, c.Stores()[0])
	for _, test := range []struct {
		name string
		run  func(*testing.T, Cluster)
	}{
		{"TxnCreatesAKeyOnlyWhenItDoesNotExist", txnCreatesOnlyOnce},
		{"TxnReplacesAValueOnlyAtTheRevisionCompared", txnComparesRevisions},
		{"TxnDeletesAtTheRevisionComparedAndTheKeyCanBeCreatedAgain", txnDeletes},
		{"TxnWritesAllKeysOrNone", txnIsAtomic},
		{"TxnRefusesAWriteThatIsNotCompared", txnRefusesUncompared},
		{"OneOfManyWritersWinsACompareAndSwap", oneWriterWins},
		{"CountersOfConcurrentWritersLoseNothing", countersLoseNothing},
		{"ListIsOrderedAndWatchContinuesFromItsRevision", listOrderAndRevision},
		{"AWriteIsSeenByALinearizableReadOfAnotherStore", writesAreSeenElsewhere},
		{"WatchDeliversEveryChangeInOrderUnderConcurrentWriters", watchHasNoGap},
		{"WatchStartsInThePast", watchFromThePast},
		{"WatchNeverSplitsATransaction", watchNeverSplits},
		{"WatchEndsWithItsContext", watchEndsWithContext},
		{"WatchReportsCompactedRevision", watchCompacted},
		{"WriteWithLostResponseIsAppliedOnce", lostAnswerHappensOnce},
		{"AnOperationEndsWithItsContext", operationEndsWithContext},
		{"WithoutQuorumReadsSucceedAndWritesFail", withoutQuorum},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, c) })
	}
}

// waitWritable waits until the store commits, which takes a moment after a cluster has started.
func waitWritable(t *testing.T, s store.Store) {
	t.Helper()
	deadline := time.Now().Add(waitLimit)
	for {
		_, err := s.Txn(t.Context(), store.Txn{If: []store.Cond{{Key: "storetest/ready"}}})
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the store is not writable after %v: %v", waitLimit, err)
		}
		wait.Sleep(t.Context(), 10*time.Millisecond)
	}
}

func create(key, value string) store.Txn {
	return replace(key, value, 0)
}

func replace(key, value string, revision int64) store.Txn {
	return store.Txn{If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{store.Put(key, []byte(value))}}
}

func mustTxn(t *testing.T, s store.Store, txn store.Txn) int64 {
	t.Helper()
	revision, err := s.Txn(t.Context(), txn)
	if err != nil {
		t.Fatalf("Txn(%v): %v", txn, err)
	}
	return revision
}

func mustGet(t *testing.T, s store.Store, key string) store.KV {
	t.Helper()
	kv, err := s.Get(t.Context(), key, store.Linearizable)
	if err != nil {
		t.Fatalf("Get(%s): %v", key, err)
	}
	return kv
}

func equal(t *testing.T, what string, got, want any) {
	t.Helper()
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("%s (-want +got):\n%s", what, d)
	}
}
