package quickstart

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
)

// formerSchedule is the schedule of the replication jobs that earlier releases created for the guest.
const formerSchedule = "every 15s"

// readJobs reloads the guest and its replication jobs.
func (s *setup) readJobs(ctx context.Context, c *client.Client) error {
	g, err := c.Guest(ctx, s.guest.VMID)
	if err != nil {
		return err
	}
	jobs, err := c.Replications(ctx)
	s.guest, s.jobs = g, slices.DeleteFunc(jobs, func(j api.Replication) bool { return j.Guest != g.VMID })
	return err
}

// replicateGuest gives the guest a synchronous job unless it has any job, and succeeds when HA can manage the guest.
func (s *setup) replicateGuest(ctx context.Context, c *client.Client) error {
	if err := s.readJobs(ctx, c); err != nil {
		return err
	}
	g := s.guest
	switch {
	case len(s.jobs) == 0:
		st, err := c.HAStatus(ctx)
		if err != nil {
			return err
		}
		settings := map[string]string{"target": migrationTarget(st.Nodes, g.Node, nil), "mode": "sync"}
		return cmp.Or(c.AddReplication(ctx, g.VMID.String()+"-0", settings), errors.New("its job was just added"))
	case s.jobs[0].Values["remove_job"] != "":
		return fmt.Errorf("job %s is being removed", s.jobs[0].ID)
	case !s.jobs[0].Synchronous():
	case g.HA != "":
		return nil
	case g.Status == "stopped": // HA requires a first sync, and that requires a running guest
		task, err := c.PowerAction(ctx, g.Node, g.VMID, "start", api.PowerRequest{})
		if err == nil {
			err = c.WaitTask(ctx, task, nil, nil)
		}
		return cmp.Or(err, errors.New("it was just started"))
	}
	return checkReplicas(s.jobs, s.node(g.Node).BootID)
}

// checkReplicas returns an error if HA could not use one of a guest's replicas. bootID is that of the guest's node.
func checkReplicas(jobs []api.Replication, bootID string) error {
	for _, j := range jobs {
		st, current := j.State, false
		switch {
		case j.Obsolete || j.Values["disable"] == "1":
			continue // the user has changed the job
		case j.Synchronous():
			current = st.Synchronous.Status == model.SyncInSync
		case (st.Sync != 0 || j.Source == j.Target) && j.Values["schedule"] != formerSchedule:
			continue // the user has created or rescheduled the job
		default:
			// HA overestimates the age of a replica from before the boot, because lab nodes share the host's uptime.
			current = st.BootID == bootID && st.Target == j.Target && st.Failures == 0
		}
		if !current {
			return fmt.Errorf("job %s: %s", j.ID, cmp.Or(st.Error, j.IdleReason, "its sync has not finished"))
		}
	}
	return nil
}
