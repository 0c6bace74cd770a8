package fencing

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Alarms implements api.HAAlarms.
func (b *Heartbeats) Alarms(context.Context) ([]api.HAAlarm, error) { return b.alarms(), nil }

// AcknowledgeAlarms implements api.HAAlarms.
func (b *Heartbeats) AcknowledgeAlarms(_ context.Context, sid string) error {
	id, err := pveconf.ParseSID(sid)
	if err != nil {
		return err
	}
	s, found := b.sender.Load(), false
	if s == nil {
		return model.Errorf(model.ErrUnavailable,
			"duplicate instance detection is not running on %s; see the agent log", b.Node)
	}
	for _, a := range s.Alarms() {
		if a.VMID != id {
			continue
		}
		found = true
		if err := s.Acknowledge(a.ID); err != nil && !errors.Is(err, model.ErrNotFound) {
			return err
		}
	}
	if !found {
		return model.Errorf(model.ErrNotFound, "%s has no alarm for %s",
			b.Node, state.KindIn(b.Cache.Snapshot(), id).SID(id))
	}
	return nil
}
