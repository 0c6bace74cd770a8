package voting

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// failingClient is the store of the sixth node, whose etcd member never starts. A voter that it removes rejoins at
// once.
type failingClient struct {
	Store
	members []etcd.Member
	removed []string
}

func (*failingClient) Quorate() bool      { return true }
func (*failingClient) Suspended() bool    { return false }
func (*failingClient) LeaderName() string { return "n1" }
func (*failingClient) MemberID() string   { return "" }
func (*failingClient) ClearDamage() error { return nil }

func (f *failingClient) Members(context.Context) ([]etcd.Member, error) { return f.members, nil }

func (f *failingClient) RemoveMember(_ context.Context, id string) error {
	f.removed = append(f.removed, id)
	return nil
}

func (*failingClient) AddLearner(context.Context, string, []string) (string, error) { return "n6", nil }

func (*failingClient) StartMember(context.Context, []etcd.Member) error { return etcd.ErrDiskFull }

// removedBySixthNode returns the voters that n6 removes within a period. All nodes are online.
func removedBySixthNode(t *testing.T, period time.Duration, edit func(n *model.Node)) []string {
	f, records := &failingClient{}, mem.New().Open("n6")
	for i := 1; i <= 6; i++ {
		n := model.Node{Name: fmt.Sprint("n", i), ID: i, Mgmt: "10.0.0.1", Cluster: "10.0.0.1"}
		if edit(&n); i <= 5 {
			n.Votes, f.members = 1, append(f.members, etcd.Member{ID: n.Name, Name: n.Name})
		}
		key := model.NodePrefix + n.Name
		txn := store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, state.MustJSON(n))}}
		testutil.Value(records.Txn(t.Context(), txn))(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), period)
	defer cancel()
	log := slog.New(slog.DiscardHandler)
	m := storecache.New(records, log, nil)
	go m.Run(ctx)
	online := func(string) bool { return true }
	New(Deps{
		Node: "n6", Log: log, Store: f, Cache: m, Online: online, Every: time.Second, ReplaceAfter: time.Minute,
	}).Run(ctx)
	return f.removed
}

func TestAWitnessThatCannotStartItsMemberDoesNotKeepRemovingVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := removedBySixthNode(t, 30*time.Minute, func(n *model.Node) { n.Witness = n.ID == 6 })
		if !slices.Equal(got, []string{"n5"}) {
			t.Errorf("removed %v, want n5 once", got)
		}
	})
}

func TestAVoterWithAFullDiskIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := removedBySixthNode(t, 90*time.Second, func(n *model.Node) { n.Suspended = n.ID == 3 })
		if !slices.Equal(got, []string{"n3"}) {
			t.Errorf("removed %v, want n3", got)
		}
	})
}
