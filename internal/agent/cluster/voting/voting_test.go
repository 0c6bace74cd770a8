package voting_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/cluster/store/remote"
	"sauh.dev/sauh/internal/cluster/store/storetest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/testutil"
)

// clients are two nodes without a vote, which reach the store through one voter.
type clients []*node

func (c clients) Stores() []store.Store { return []store.Store{c[1].Store, c[2].Store} }

func (c clients) LoseNextAnswers(n int) { c[1].responsesToDrop.Store(int32(n)) }

func (c clients) SetQuorum(t *testing.T, ok bool) {
	c[1].partitioned.Store(!ok)
	testutil.Eventually(t, "the client notices", func() bool { return c[1].Quorate() == ok })
}

// Compact fills the client's history until revision, which is the last change, is its oldest.
func (c clients) Compact(t *testing.T, _ int64) {
	for left := remote.HistoryEvents - 1; left > 0; {
		var txn store.Txn
		for ; left > 0 && len(txn.If) < 1000; left-- {
			key := fmt.Sprint("filler/", left)
			txn.If, txn.Then = append(txn.If, store.Cond{Key: key}), append(txn.Then, store.Put(key, nil))
		}
		_, err := c[1].Txn(t.Context(), txn)
		testutil.Must(t, err)
	}
}

func TestClientsPassStoreConformanceSuite(t *testing.T) {
	t.Parallel()
	storetest.Run(t, func(t *testing.T) storetest.Cluster {
		// Each of many concurrent writers opens a TLS connection. On a busy machine, those handshakes can keep a client
		// from hearing its voter for longer than the default timeouts, and it then rightly reports no quorum.
		c := newCluster(t, 3, 8)
		for _, n := range c[1:] {
			n.start()
			testutil.Eventually(t, "the client reaches the voter", n.Quorate)
		}
		return clients(c)
	})
}

// startCounter increments a key through n and watches it there, until the returned function is called. That function
// checks that the watch saw every value once.
func startCounter(t *testing.T, n *node) (verify func()) {
	const key = "counter"
	ctx, cancel := context.WithCancel(t.Context())
	var from int64
	testutil.Eventually(t, "a read", func() bool {
		_, revision, err := n.List(ctx, key, store.Linearizable)
		from = revision + 1
		return err == nil
	})
	var wg sync.WaitGroup
	var seen, acknowledged atomic.Int64
	wg.Go(func() {
		for b := range n.Watch(ctx, key, from) {
			if b.Err != nil && ctx.Err() == nil {
				t.Errorf("the watch ended: %v", b.Err)
			}
			for _, e := range b.Events {
				if want := strconv.FormatInt(seen.Add(1), 10); string(e.Value) != want {
					t.Errorf("the watch delivered %s, want %s", e.Value, want)
				}
			}
		}
	})
	wg.Go(func() {
		for ctx.Err() == nil {
			kv, err := n.Get(ctx, key, store.Linearizable)
			value, _ := strconv.ParseInt(string(kv.Value), 10, 64)
			if err != nil && !errors.Is(err, store.ErrNotFound) {
				continue
			}
			if value < acknowledged.Load() {
				t.Errorf("read %d after %d was acknowledged", value, acknowledged.Load())
			}
			txn := store.Txn{
				If:   []store.Cond{{Key: key, Revision: kv.ModRevision}},
				Then: []store.Op{store.Put(key, fmt.Append(nil, value+1))},
			}
			if _, err := n.Txn(ctx, txn); err == nil {
				acknowledged.Store(value + 1)
			}
			wait.Sleep(ctx, 50*time.Millisecond)
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return func() {
		target := acknowledged.Load() + 3
		testutil.Eventually(t, "further writes and their events", func() bool { return seen.Load() >= target })
	}
}

func TestNodesGainLoseAndRegainTheirVotes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 4, 1)
	n1, n2, n3, n4 := c[0], c[1], c[2], c[3]
	var down atomic.Value
	down.Store("n4")
	offline := func(node string) bool { return strings.Contains(down.Load().(string), node) }
	n1.control(offline)

	n2.start()
	verify := startCounter(t, n2)
	n2.control(offline)
	n1.awaitVoters("n1n2")
	n3.start()
	n3.control(offline)
	n1.awaitVoters("n1n2n3")
	verify()

	t.Log("a damaged voter continues as a client and gets a new member")
	old := n3.Store.MemberID()
	n3.stop()
	testutil.Must(t, os.Truncate(n3.file("etcd/member/snap/db"), 5000))
	n3.start()
	if !strings.Contains(n3.Damage(), "member/snap/db") || n3.Store.MemberID() != "" {
		t.Fatalf("the damaged node reports %q and runs the member %q", n3.Damage(), n3.Store.MemberID())
	}
	n3.control(offline)
	testutil.Eventually(t, "n3 has a member", func() bool { return n3.Store.MemberID() != "" })
	n1.awaitVoters("n1n2n3")
	if _, err := os.Stat(n3.file("etcd" + hybrid.DamagedSuffix)); err != nil || n3.Damage() != "" ||
		n3.Store.MemberID() == old {
		t.Errorf("after the repair: damage %q, member %s (was %s), the old directory: %v",
			n3.Damage(), n3.Store.MemberID(), old, err)
	}

	t.Log("a lost voter is replaced, and returns as a client")
	n3.stop()
	down.Store("n3")
	n4.start()
	n4.control(offline)
	n1.awaitVoters("n1n2n4")
	n3.start()
	testutil.Eventually(t, "n3 is a client", func() bool { return hybrid.IsClient(n3.file("etcd")) && n3.Quorate() })

	t.Log("a running voter loses its vote")
	n2.stopControl()
	testutil.Eventually(t, "n2 is removed", func() bool {
		return n1.RemoveMember(t.Context(), n2.Store.MemberID()) == nil
	})
	testutil.Eventually(t, "n2 is a client", func() bool { return n2.Store.MemberID() == "" })
	n1.awaitVoters("n1n4")
	verify()
}

func TestAClientStartsFromItsCacheAndLearnsOfItsRemoval(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, 1)
	n1, n2 := c[0], c[1]
	n2.start()
	key := model.NodePrefix + "n2"
	var record store.KV
	testutil.Eventually(t, "a read", func() bool {
		var err error
		record, err = n2.Get(t.Context(), key, store.Linearizable)
		return err == nil
	})
	n2.stop()
	n1.stop()
	n2.start()
	if kv, err := n2.Get(t.Context(), key, store.Local); err != nil || kv.ModRevision != record.ModRevision ||
		n2.Quorate() {
		t.Errorf("without a voter: %+v, error %v, quorate %v", kv, err, n2.Quorate())
	}
	if _, err := n2.Get(t.Context(), key, store.Linearizable); !errors.Is(err, store.ErrNoQuorum) {
		t.Errorf("a linearizable read without a voter: %v", err)
	}
	n1.start()
	testutil.Eventually(t, "the record is deleted", func() bool {
		kv, err := n1.Get(t.Context(), key, store.Linearizable)
		_, _ = n1.Txn(t.Context(), store.Txn{
			If: []store.Cond{{Key: key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(key)},
		})
		return errors.Is(err, store.ErrNotFound)
	})
	testutil.Eventually(t, "the store stops", func() bool { return errors.Is(n2.Err(), etcd.ErrRemoved) })
}
