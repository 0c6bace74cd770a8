package replication

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func noJob(id string) error {
	return model.Errorf(model.ErrNotFound, "no such job '%s'; run `sauh replication list` to list jobs", id)
}

// Replications implements api.Replications.
func (r *Scheduler) Replications(context.Context) ([]api.Replication, string, error) {
	jobs, digest, err := state.DecodeConfig(r.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return nil, "", err
	}
	now := time.Now()
	out := make([]api.Replication, 0, len(jobs))
	for _, job := range jobs {
		job = r.withPendingReversal(job)
		row := api.Replication{
			ID: job.ID, Guest: job.Guest, Number: job.Number, Target: job.Target,
			Values:     state.Without(state.APISection(job.Section).Values, "target"),
			IdleReason: r.idleReason(job), Obsolete: r.HasNoDisks(job), State: r.State(job.ID),
		}
		if job.Comment != "" {
			row.Values["comment"] = job.Comment // as it was written, not as it is stored
		}
		if f, err := r.Files.Owner(job.Guest); err == nil {
			row.Source = f.Node
		}
		if next := snapsync.Next(job, row.State, row.Source, now); row.IdleReason == "" && !next.IsZero() {
			row.Next = next.Unix()
		}
		r.mu.Lock()
		row.Running = r.running[job.Guest] == job.ID
		r.mu.Unlock()
		if job.Synchronous {
			r.describeSynchronous(&row, job, now)
		}
		out = append(out, row)
	}
	return out, digest, nil
}

func (r *Scheduler) jobsEdit(what, digest string, change func(*pveconf.SectionFile) error) state.SectionEdit {
	return state.SectionEdit{
		What: what, Key: state.ReplicationCfgKey, Digest: digest, Change: change,
		Check: r.checkFile,
	}
}

// edit changes replication.cfg with change, and the job's record (its state in the store) with editRecord, in one
// transaction.
func (r *Scheduler) edit(
	ctx context.Context, what, id string, editRecord func(old []byte) []byte, change func(f *pveconf.SectionFile) error,
) error {
	e := r.jobsEdit(what, "", change)
	return state.EditKeys(ctx, r.Store, e.What, []string{
		e.Key, model.ReplicationPrefix + id,
	}, func(old [][]byte) ([][]byte, error) {
		next, err := e.Apply(old[0])
		return [][]byte{next, editRecord(old[1])}, err
	})
}

// clearRecord is an editRecord function that deletes the record, for a new or removed job.
func clearRecord([]byte) []byte { return nil }

// clearFailures removes the failures from a job's record, so that the next run does not wait for their backoff.
func clearFailures(old []byte) []byte {
	var s model.ReplicationState
	if json.Unmarshal(old, &s) != nil {
		return nil
	}
	s.Failures, s.Error = 0, ""
	return state.MustJSON(s)
}

// AddReplication implements api.Replications.
func (r *Scheduler) AddReplication(ctx context.Context, id string, values map[string]string) error {
	guest, _, err := pveconf.ParseReplicationID(id)
	if err != nil {
		return err
	}
	return r.add(ctx, guest, id, values, nil)
}

// AddJob is like AddReplication, but uses the guest's first free job ID, which it returns. conf has the disks that the
// guest is going to have.
func (r *Scheduler) AddJob(
	ctx context.Context, guest model.VMID, values map[string]string, conf *pveconf.Guest,
) (id string, err error) {
	jobs, _ := r.Jobs() // add reports the error
	for n := 0; id == "" || slices.ContainsFunc(jobs, func(j pveconf.Replication) bool { return j.ID == id }); n++ {
		id = fmt.Sprintf("%s-%d", guest, n)
	}
	return id, r.add(ctx, guest, id, values, conf)
}

// JobWith returns the ID of a guest's active job that has the options for a new one, or "".
func (r *Scheduler) JobWith(guest model.VMID, values map[string]string) string {
	jobs, _ := r.Jobs() // if the jobs cannot be read, adding a new one reports the error
	for _, job := range jobs {
		has := state.APISection(job.Section).Values
		has["comment"], has["mode"] = job.Comment, modeOf(job.Section)
		same := job.Guest == guest && !job.Disable && job.Remove == "" && !lossUnstated(job.Section)
		for key, value := range withDefaultMode(values) {
			same = same && has[key] == value
		}
		if same {
			return job.ID
		}
	}
	return ""
}

// CheckJobs returns an error if an active job of a guest could not replicate the disks of conf.
func (r *Scheduler) CheckJobs(guest model.VMID, conf *pveconf.Guest) error {
	jobs, err := r.Jobs()
	if err != nil {
		return state.InFile(state.ReplicationCfgKey, err)
	}
	for _, job := range jobs {
		if job.Guest == guest && !job.Disable && job.Remove == "" {
			if err := r.checkDisks(job, conf); err != nil {
				return fmt.Errorf("job %s: %w", job.ID, err)
			}
		}
	}
	return nil
}

// checkDisks returns an error if a job cannot replicate the disks of conf. nil stands for the guest's configuration.
func (r *Scheduler) checkDisks(job pveconf.Replication, conf *pveconf.Guest) error {
	if conf == nil {
		_, _, err := r.Volumes(job)
		return err
	}
	set, err := r.Storages.Cached()
	if err == nil {
		_, _, err = replicatedVolumes(job, conf, set)
	}
	return err
}

func (r *Scheduler) add(
	ctx context.Context, guest model.VMID, id string, values map[string]string, conf *pveconf.Guest,
) error {
	f, err := r.Files.Owner(guest)
	if err == nil && f.Err == nil {
		err = f.Config.CheckNotDestroyed()
	}
	if err != nil {
		return err
	}
	if source, given := values["source"]; given && source != f.Node {
		return model.Invalidf("source", "guest %s is on node %s; omit this option, the job follows the guest",
			guest, f.Node)
	}
	return r.edit(ctx, "add replication job "+id, id, clearRecord, func(all *pveconf.SectionFile) error {
		if state.FindSection(*all, "", id) >= 0 {
			return model.Errorf(model.ErrExists, "replication job '%s' already exists", id)
		}
		e := api.Edit{Set: withDefaultMode(state.Without(values, "source"))}
		s, err := r.editSection(pveconf.Section{Type: "local", ID: id}, e, conf)
		if err == nil {
			err = checkLoss(pveconf.Section{}, s)
		}
		if errors.As(err, new(nothingToReplicateError)) {
			return fmt.Errorf("%w; to move its disks to a local storage first, add --move-to STORAGE", err)
		} else if err != nil {
			return err
		}
		if target, _ := s.Get("target"); target == f.Node {
			return model.Invalidf("target", "guest %s is already on node %s; specify another node", guest, target)
		}
		all.Sections = append(all.Sections, s)
		return nil
	})
}

// editSection applies an edit to s, and validates the resulting job. conf is as in checkDisks.
func (r *Scheduler) editSection(s pveconf.Section, e api.Edit, conf *pveconf.Guest) (pveconf.Section, error) {
	comment, commented := e.Set["comment"]
	if commented {
		e.Set = state.Without(e.Set, "comment")
	}
	if err := state.ApplyEdit(&s, e, pveconf.ReplicationFromSection); err != nil {
		return s, err
	}
	if commented {
		var err error
		if s, err = s.WithComment(comment); err != nil {
			return s, err
		}
	}
	job, err := pveconf.ReplicationFromSection(s)
	if err != nil {
		return s, err
	}
	if job.Event.Next(time.Now()).IsZero() {
		return s, model.Invalidf("schedule", "%q has no future run time", job.Schedule)
	}
	if _, err := r.Roster.Host(job.Target); err != nil {
		return s, model.Invalidf("target", "%v", err)
	}
	if err = r.checkDisks(job, conf); !job.Synchronous {
		return s, err
	}
	if job.Synchronous = false; err != nil && r.checkDisks(job, conf) == nil {
		err = suggestSchedule(err)
	}
	return s, err
}

// SetReplication implements api.Replications.
func (r *Scheduler) SetReplication(ctx context.Context, id string, e api.Edit) error {
	e = withoutOtherMode(e)
	modeChanges := false
	edit := r.update(id, e, func(old, next pveconf.Section) error {
		modeChanges = modeOf(old) != modeOf(next)
		return nil
	})
	check := edit.Check
	edit.Check = func(old, next []byte) error {
		if err := check(old, next); err != nil || !modeChanges {
			return err
		}
		return errModeChange
	}
	err := state.EditSections(ctx, r.Store, edit)
	if errors.Is(err, errModeChange) {
		return r.requestMode(ctx, id, e)
	}
	return err
}

// update is the edit of one job. check sees its section before and after.
func (r *Scheduler) update(id string, e api.Edit, check func(old, next pveconf.Section) error) state.SectionEdit {
	return r.jobsEdit("update replication job "+id, e.Digest, func(all *pveconf.SectionFile) (err error) {
		i := state.FindSection(*all, "", id)
		if i < 0 {
			return noJob(id)
		}
		old := all.Sections[i]
		if modeOf(old) == pveconf.ModeSync && e.Set["mode"] == "" && e.Set["schedule"]+e.Set["max-loss"] != "" &&
			!slices.Contains(e.Delete, "mode") {
			return model.Invalidf("mode",
				"job %s is synchronous and loses no data; to accept a loss, also set the mode to scheduled", id)
		}
		if all.Sections[i], err = r.editSection(old, e, nil); err != nil {
			return err
		}
		return cmp.Or(checkLoss(old, all.Sections[i]), check(old, all.Sections[i]))
	})
}

// RemoveReplication implements api.Replications.
func (r *Scheduler) RemoveReplication(ctx context.Context, id string, keep, force bool) error {
	if force {
		return r.deleteJob(ctx, id)
	}
	how := pveconf.RemoveFull
	if keep {
		how = pveconf.RemoveLocal
	}
	return r.edit(ctx, "remove replication job "+id, id, clearFailures, func(all *pveconf.SectionFile) error {
		i := state.FindSection(*all, "", id)
		if i < 0 {
			return noJob(id)
		}
		all.Sections[i] = all.Sections[i].With("remove_job", string(how))
		return nil
	})
}

// deleteJob removes a job from replication.cfg, together with its record.
func (r *Scheduler) deleteJob(ctx context.Context, id string) error {
	return r.edit(ctx, "remove replication job "+id, id, clearRecord, func(all *pveconf.SectionFile) error {
		i := state.FindSection(*all, "", id)
		if i < 0 {
			return noJob(id)
		}
		all.Sections = slices.Delete(all.Sections, i, i+1)
		return nil
	})
}

// Job returns a job of a guest of this node.
func (r *Scheduler) Job(id string) (job pveconf.Replication, err error) {
	jobs, err := r.Jobs()
	if err != nil {
		return job, state.InFile(state.ReplicationCfgKey, err)
	}
	i := slices.IndexFunc(jobs, func(j pveconf.Replication) bool { return j.ID == id })
	if i < 0 {
		return job, noJob(id)
	}
	if _, err := r.Files.Own(jobs[i].Guest); err != nil {
		return job, err
	}
	return jobs[i], nil
}

// runnable returns a job if this node can sync it now.
func (r *Scheduler) runnable(id string) (pveconf.Replication, error) {
	job, err := r.Job(id)
	if err != nil {
		return job, err
	}
	if why := r.idleReason(job); why != "" {
		return job, model.Errorf(model.ErrBusy, "cannot run replication job %s: %s", id, why)
	}
	return job, nil
}

// RunReplication implements api.Replications. The task waits for a running sync and then starts another, because that
// sync lacks the latest writes.
func (r *Scheduler) RunReplication(ctx context.Context, id string) (string, error) {
	job, err := r.runnable(id)
	if err != nil {
		return "", err
	}
	return r.Tasks.List.Start(ctx, "replicate", id, func(ctx context.Context, t *task.Task) error {
		return r.AwaitSync(ctx, job, t.Logf)
	})
}

// AwaitSync returns when the replicas of a job of this node have everything that the guest wrote before the call.
func (r *Scheduler) AwaitSync(ctx context.Context, job pveconf.Replication, logf func(string, ...any)) error {
	if job.Synchronous {
		return r.Synchronous.Await(ctx, job.Guest)
	}
	free, err := r.claim(job)
	if err != nil {
		logf("waiting for a running sync to finish")
		if free, err = r.claimWithProgress(ctx, job, maxConcurrentSyncs); err != nil {
			return ctx.Err()
		}
	}
	defer free()
	if job, err = r.runnable(job.ID); err != nil { // it may have been changed meanwhile
		return err
	}
	if job.Synchronous {
		return r.Synchronous.Await(ctx, job.Guest)
	}
	jobLogf := r.logf(job.ID)
	_, err = r.Sync(ctx, job, false, func(format string, args ...any) {
		logf(format, args...)
		jobLogf(format, args...)
	})
	return err
}

// ReplicationLog implements api.Replications.
func (r *Scheduler) ReplicationLog(_ context.Context, id string) ([]string, error) {
	if job, err := r.Job(id); err != nil {
		return nil, err
	} else if job.Synchronous {
		return r.Synchronous.JobLog(job.Guest), nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.logs[id]), nil
}

// ValidateFile checks each new or changed job in replication.cfg as if it were added separately.
func (r *Scheduler) ValidateFile(old, next []byte) error {
	all, err := pveconf.ParseReplications(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseReplications(old) // an unreadable file has no jobs
	for _, job := range all {
		var was pveconf.Section
		if i := slices.IndexFunc(before, func(b pveconf.Replication) bool { return b.ID == job.ID }); i >= 0 {
			was = before[i].Section
			if bytes.Equal(state.SectionText(was), state.SectionText(job.Section)) {
				continue
			}
		}
		if _, err := r.editSection(job.Section, api.Edit{}, nil); err != nil {
			return err
		}
		if was.ID != "" && modeOf(was) != modeOf(job.Section) {
			return model.Invalidf("mode", "the replicas of job %s must be converted for another mode; run `sauh "+
				"replication set %[1]s --mode %s`", job.ID, modeOf(job.Section))
		}
		if err := checkLoss(was, job.Section); err != nil {
			return err
		}
	}
	return nil
}
