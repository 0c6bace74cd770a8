package agent

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

func TestAnAgentThatStopsRenewsItsLeaseToTheEndAndWaitsForNoStorageThatHangs(t *testing.T) {
	n := newNode(t)
	n.startGuard()
	n.m.startLease()
	eventually(t, "the node lives", func() bool { return n.get(model.LivePrefix+"n1") != "" })
	hangs, closed := make(chan struct{}), make(chan struct{})
	defer func() { close(hangs); <-closed }()
	n.m.protector.wg.Go(func() { <-hangs })
	seen := make(chan struct{})
	n.m.wg.Go(func() { <-seen }) // what else there is to end lasts until the renewals are seen
	go func() { defer close(closed); n.m.close() }()
	n.closed = true
	<-n.m.ctx.Done()
	for range 3 { // one may have been under way
		last := n.live().Seq
		eventually(t, "it renews again", func() bool { return n.live().Seq != last })
	}
	close(seen)
	eventually(t, "the membership has ended", func() bool {
		select {
		case <-closed:
			return true
		default:
			return false
		}
	})
	must(t, n.other.Close())
}
