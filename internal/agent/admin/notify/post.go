package notify

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	core "sauh.dev/sauh/internal/core/notify"
)

// Post adds a notification about an event to the queue of the sender, the one node that delivers notifications. It
// needs quorum if a matcher selects the notification. After an error, the caller should retry.
func (s *Service) Post(ctx context.Context, n core.Notification) error {
	c, err := s.NotificationConfig()
	if err != nil {
		return err
	}
	n.Time = cmp.Or(n.Time, time.Now().Unix()) // without a time, it would have expired
	targets := c.Route(n, time.Local)
	if len(targets) == 0 {
		return nil
	}
	n = s.applyTemplates(n)
	return state.EditRecord(ctx, s.Store, "queue a notification", StateKey, func(old []byte) ([]byte, error) {
		var record core.State
		if json.Unmarshal(old, &record) != nil {
			return nil, errors.New("queue a notification: no node has become the sender yet")
		}
		next := record.Clone()
		next.Enqueue(n, s.Cluster, targets)
		next.Prune(c.InUse(), time.Now())
		return state.MustJSON(next), nil
	})
}
