package failover_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// lostNode is n2, whose BMC counts the readings of its power state.
type lostNode struct {
	*agenttest.Machine
	n        *agenttest.Node
	readings atomic.Int32
}

func (l *lostNode) On() bool {
	l.readings.Add(1)
	return l.Machine.On()
}

func (l *lostNode) check(ctx context.Context, confirmed bool) error {
	return l.n.Member.Failovers.ConfirmPowerOff(ctx, state.Guest{ID: 200, Node: "n2"}, confirmed, l.n.T.Logf)
}

func newLostNode(t *testing.T) *lostNode {
	n, m, bmc := agenttest.NewFencingNode(t)
	l := &lostNode{Machine: m, n: n}
	bmc.Machine = l
	testutil.Value(n.Member.Fencing.Test(t.Context(), "n2", false))(t) // an untested BMC must report off for 2 s
	n.Sync()
	l.readings.Store(0)
	m.Off.Store(true)
	n.Member.Failovers.TakeoverDelay = 0
	n.Member.Failovers.ReuseAnswersFor(time.Hour)
	return l
}

func TestTheGuestsOfANodeShareOneQueryOfItsBMC(t *testing.T) {
	l := newLostNode(t)
	testutil.Must(t, l.check(t.Context(), false))
	once := l.readings.Load()
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			if err := l.check(t.Context(), false); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if got := l.readings.Load(); got != once {
		t.Errorf("%d readings for four guests, and %d for one", got, once)
	}
}

func TestPowerOffReadingIsNotReusedIfTheNodeMayHaveReturned(t *testing.T) {
	for name, change := range map[string]func(*agenttest.Node){
		"the reading is stale": func(n *agenttest.Node) { n.Member.Failovers.ReuseAnswersFor(time.Nanosecond) },
		"a new epoch": func(n *agenttest.Node) { // the node was fenced, and this node has not noticed yet
			n.Member.Fencing.Liveness = neverSeen{}
			n.Put(model.LivePrefix+"n2", `{"boot_id":"c","epoch":4}`)
		},
		"a heartbeat": func(n *agenttest.Node) {
			sign := corefence.Sign{Kind: corefence.Heartbeat, At: sys.BootTime()}
			n.Member.Fencing.Heartbeat = func(string) (corefence.Sign, bool) { return sign, true }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLostNode(t)
			testutil.Must(t, l.check(t.Context(), true))
			l.Off.Store(false)
			change(l.n)
			if l.check(t.Context(), true) == nil {
				t.Fatal("a powered-on node counts as off")
			}
			l.n.Member.Failovers.ReuseAnswersFor(time.Hour)
			l.Off.Store(true)
			testutil.Must(t, l.check(t.Context(), true)) // a retry gets a new answer
		})
	}
}

type neverSeen struct{ agenttest.AllOnline }

func (neverSeen) Renewed(string) (time.Duration, bool) { return 0, false }

func TestFailedBMCQueryIsReusedOnlyIfOperatorConfirmsPowerOff(t *testing.T) {
	l := newLostNode(t)
	password := model.ConfigPrefix + "priv/fence/n2-bmc"
	l.n.Put(password, "wrong\n")
	testutil.Must(t, l.check(t.Context(), true))
	l.n.Put(password, "secret\n")
	testutil.Must(t, l.check(t.Context(), true))
	if l.readings.Load() != 0 {
		t.Error("the BMC was queried again")
	}
	testutil.Must(t, l.check(t.Context(), false))
}

func TestCancelledBMCQueryIsRetriedNotReused(t *testing.T) {
	l := newLostNode(t)
	l.Off.Store(false)
	ctx, cancel := context.WithCancel(t.Context())
	var calls atomic.Int32
	retried := make(chan struct{})
	l.n.Member.Fencing.Heartbeat = func(string) (corefence.Sign, bool) {
		switch calls.Add(1) {
		case 2: // the first query has read the BMC, and still occupies it
			cancel()
			<-retried
		case 3: // the second query is about to begin
			time.AfterFunc(50*time.Millisecond, func() { close(retried) })
		}
		return corefence.Sign{}, false
	}
	testutil.WantErrorWith(t, l.check(ctx, true), context.Canceled, "")
	testutil.WantErrorWith(t, l.check(t.Context(), true), model.ErrBusy, "power off the node")
}
