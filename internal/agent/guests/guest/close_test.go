package guest_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestStoppingAgentRenewsLeaseAndIgnoresHungStorage(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StartGuard()
	n.Member.StartLease()
	testutil.Eventually(t, "the node registers", func() bool { return n.Get(model.LivePrefix+"n1") != "" })
	hangs, closed := make(chan struct{}), make(chan struct{})
	defer func() { close(hangs); <-closed }()
	n.Member.Protector.Wg().Go(func() { <-hangs })
	seen := make(chan struct{})
	n.Member.Routines.Go(func() { <-seen }) // delays the shutdown until the renewals are seen
	go func() { defer close(closed); n.Member.Close() }()
	n.Closed = true
	<-n.Member.Ctx.Done()
	for range 3 { // one may have been under way
		last := n.Live().Seq
		testutil.Eventually(t, "the node renews again", func() bool { return n.Live().Seq != last })
	}
	close(seen)
	testutil.Eventually(t, "the membership has ended", func() bool {
		select {
		case <-closed:
			return true
		default:
			return false
		}
	})
	testutil.Must(t, n.Other.Close())
}
