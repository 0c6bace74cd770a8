package replication

import (
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// This file decides the mode of a job. A job can lose data only if its user has said how much.

// withDefaultMode makes a new job synchronous unless its options ask for a schedule. The mode is stored, because a
// stored job without one is scheduled.
func withDefaultMode(values map[string]string) map[string]string {
	if values["mode"] != "" || values["schedule"] != "" || values["max-loss"] != "" {
		return values
	}
	values = state.Without(state.Without(values, "schedule"), "max-loss")
	values["mode"] = pveconf.ModeSync
	return values
}

// lossUnstated reports whether a job is scheduled and does not say how much a failover may lose.
func lossUnstated(s pveconf.Section) bool {
	mode, _ := s.Get("mode")
	_, schedule := s.Get("schedule")
	_, maxLoss := s.Get("max-loss")
	return s.ID != "" && mode != pveconf.ModeSync && !schedule && !maxLoss
}

// checkLoss refuses a scheduled job that does not say how much it may lose, unless it was already stored like that.
// old is the zero value for a new job.
func checkLoss(old, next pveconf.Section) error {
	if !lossUnstated(next) || lossUnstated(old) {
		return nil
	}
	return model.Invalidf("schedule", "scheduled job %s loses the writes since its last sync in a failover; "+
		"accept that with a schedule or max-loss, or set the mode to sync", next.ID)
}

// suggestSchedule adds the alternative to the reason why a job cannot be synchronous.
func suggestSchedule(err error) error {
	const alternative = "; or accept data loss in a failover, and use a schedule such as --schedule '*/15'"
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok && invalid.Param != "" {
		return model.Invalidf(invalid.Param, "%s", invalid.Msg+alternative)
	}
	return fmt.Errorf("%w"+alternative, err)
}
