package replication

import (
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Replicable returns an error if a job could not replicate the local disks of a configuration. Having none is not an
// error.
func (r *Scheduler) Replicable(job pveconf.Replication, conf *pveconf.Guest) error {
	set, err := r.Storages.Cached()
	if err == nil {
		_, _, err = replicatedVolumes(job, conf, set)
	}
	if errors.As(err, new(nothingToReplicateError)) {
		return nil
	}
	return err
}

// checkFile validates an edit of replication.cfg. It refuses one after which HA could not recover a guest from a node
// failure.
func (r *Scheduler) checkFile(old, next []byte) error {
	if _, err := pveconf.ParseReplications(next); err != nil || old == nil {
		return err
	}
	return r.Recoverable.CheckFile(state.ReplicationCfgKey, next)
}
