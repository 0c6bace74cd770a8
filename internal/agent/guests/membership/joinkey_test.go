package membership_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestJoinKeyExpiresOnTime(t *testing.T) {
	n := agenttest.NewNode(t)
	r := n.JoinRequest(2, time.Now())
	rec, err := storecache.Read[membership.JoinSecret](t.Context(), n.Store, model.JoinPrefix+r.ID)
	testutil.Must(t, err)
	end := time.Unix(rec.Value.Expires, 0)
	r.Time = end.UnixNano()
	before := n.Dump()
	_, err = n.Member.Membership.Admit(t.Context(), r, end)
	testutil.WantError(t, err, model.ErrInvalid, "the join key expired at "+end.UTC().Format("2006-01-02 15:04:05 UTC")+
		"; create a new one on a cluster member (`sauh cluster key`, or Nodes > Add node in the web UI)")
	if diff := cmp.Diff(before, n.Dump()); diff != "" {
		t.Error(diff)
	}
	if _, err := n.Member.Membership.Admit(t.Context(), r, end.Add(-time.Nanosecond)); err != nil {
		t.Errorf("the key is refused just before it expires: %v", err)
	}
}
