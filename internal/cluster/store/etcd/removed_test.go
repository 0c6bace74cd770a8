package etcd

import (
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func TestMemberRemovedWhileDownDetectsRemovalAtStart(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start(t, 0, 1, 2)
	testutil.Eventually(t, "a leader", c.servers[0].Quorate)
	id := c.servers[2].MemberID()
	c.stop(t, 2)
	testutil.Eventually(t, "a leader among the others", c.servers[0].Quorate)
	changeMembers(t, "remove n3", func() error { return c.servers[0].RemoveMember(t.Context(), id) })
	c.start(t, 2)
	select {
	case <-c.servers[2].Done():
	case <-time.After(hangTimeout):
		t.Fatal("the removed member does not stop")
	}
	if err := c.servers[2].Err(); !errors.Is(err, ErrRemoved) {
		t.Errorf("Err: %v, want ErrRemoved", err)
	}
}

func TestAMemberCanRemoveItself(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start(t, 0, 1, 2)
	for i := range 3 {
		testutil.Eventually(t, "a leader", c.servers[i].Quorate)
	}
	s := c.servers[2]
	if s.Leader() == s.MemberID() {
		if err := s.TransferLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	changeMembers(t, "remove n3", func() error { return s.RemoveMember(t.Context(), s.MemberID()) })
	testutil.Eventually(t, "two voters", func() bool { return names(t, c.servers[0]) == "n1, n2" })
}
