package realmsync

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	jobsKey = model.ConfigPrefix + vzdump.JobsFile
	// RunPrefix + a job's ID is the key of the record of the job's latest run.
	RunPrefix = "realm-sync/"
	// interval is how late a job may start. Schedules count in minutes.
	interval     = 5 * time.Second
	storeTimeout = 10 * time.Second
)

// run is the store record of a job. The node that succeeds in writing a new Start runs the job.
type run struct {
	// Since is the time from which the schedule counts: the latest start, or when the job was first seen enabled.
	Since int64  `json:"since"`
	Start int64  `json:"start,omitempty"`
	Error string `json:"error,omitempty"`
}

// job is a section of jobs.cfg.
type job struct {
	api.RealmSyncJob
	event   calendar.Event
	options map[string]string
}

func parseJob(s pveconf.Section) (job, error) {
	v := state.APISection(s).Values
	bit := func(key string) int {
		if slices.Contains([]string{"0", "no", "off", "false"}, strings.ToLower(v[key])) {
			return 0
		}
		return 1
	}
	j := job{
		options: v,
		ID:      s.ID, Realm: v["realm"], Schedule: v["schedule"], Enabled: bit("enabled"), Comment: s.Comment(),
		Scope: v["scope"], RemoveVanished: v["remove-vanished"],
	}
	if v["enable-new"] != "" {
		j.EnableNew = new(bit("enable-new"))
	}
	if j.Realm == "" {
		return j, model.Invalidf("realm", "is required; name an LDAP or Active Directory realm")
	}
	if _, err := access.ParseSyncOptions(v, nil); err != nil {
		return j, err
	}
	var err error
	j.event, err = calendar.Parse(j.Schedule)
	return j, err
}

// CheckJobs returns the first error in the sync jobs that next adds or changes relative to old.
func CheckJobs(old, next vzdump.JobFile) error {
	for _, s := range next.Sections(vzdump.RealmSyncType) {
		known := slices.ContainsFunc(old.Sections(vzdump.RealmSyncType), func(o pveconf.Section) bool {
			return slices.Equal(state.SectionText(o), state.SectionText(s))
		})
		if _, err := parseJob(s); err != nil && !known {
			return model.Errorf(model.ErrInvalid, "job %s: %v", s.ID, err)
		}
	}
	return nil
}

// jobs returns all jobs. Those that cannot run have no NextRun.
func (s *Service) jobs(snap storecache.Snapshot, now time.Time) ([]job, error) {
	kv, _ := snap.Get(jobsKey)
	f, err := vzdump.ParseJobs(kv.Value)
	var all []job
	for _, section := range f.Sections(vzdump.RealmSyncType) {
		j, err := parseJob(section)
		last, _ := storecache.Get[run](snap, RunPrefix+j.ID) // a damaged record is replaced
		j.LastRun, j.Error = last.Value.Start, last.Value.Error
		if err != nil {
			j.Error = err.Error()
		} else if j.Enabled == 1 {
			since := min(cmp.Or(last.Value.Since, now.Unix()), now.Unix()) // the clock may have been set back
			j.NextRun = max(j.event.Next(time.Unix(since, 0)).Unix(), 0)
		}
		all = append(all, j)
	}
	return all, state.InFile(jobsKey, err)
}

// SyncJobs implements api.RealmSync.
func (s *Service) SyncJobs() ([]api.RealmSyncJob, error) {
	jobs, err := s.jobs(s.d.Cache.Snapshot(), time.Now())
	list := make([]api.RealmSyncJob, len(jobs))
	for i, j := range jobs {
		list[i] = j.RealmSyncJob
	}
	return list, err
}

// EditSyncJob implements api.RealmSync.
func (s *Service) EditSyncJob(ctx context.Context, id string, e api.Edit, create bool) error {
	return s.editJobs(ctx, func(f *vzdump.JobFile) error {
		section, err := f.Section(vzdump.RealmSyncType, id)
		if create {
			section, err = pveconf.Section{Type: vzdump.RealmSyncType, ID: id}, f.CheckUnused(id)
		}
		if comment, ok := e.Set["comment"]; ok && err == nil {
			section, err = section.WithComment(comment)
		}
		if err != nil {
			return err
		}
		err = state.ApplyEdit(&section, api.Edit{Set: state.Without(e.Set, "comment"), Delete: e.Delete},
			func(section pveconf.Section) (request, error) {
				j, err := parseJob(section)
				if err != nil {
					return request{}, err
				}
				return s.prepare(j.Realm, j.options)
			})
		if err != nil {
			return err
		}
		return f.PutSection(section)
	})
}

// RemoveSyncJob implements api.RealmSync.
func (s *Service) RemoveSyncJob(ctx context.Context, id string) error {
	return s.editJobs(ctx, func(f *vzdump.JobFile) error { return f.RemoveSection(vzdump.RealmSyncType, id) })
}

func (s *Service) editJobs(ctx context.Context, change func(*vzdump.JobFile) error) error {
	err := state.EditFile(ctx, s.d.Store, "update realm sync jobs", jobsKey, func(old []byte) ([]byte, error) {
		f, err := vzdump.ParseJobs(old)
		if err != nil {
			return nil, state.InFile(jobsKey, err)
		}
		err = change(&f)
		return f.Bytes(), err
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.d.Store, s.d.Cache, jobsKey)
}

// Run starts the jobs and the checks of accounts that are due, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // a slow directory must not delay the jobs
		for ; ctx.Err() == nil; wait.Sleep(ctx, interval) {
			if err := s.CheckAccounts(ctx, time.Now()); err != nil {
				s.d.Log.Debug("accounts of directories not checked; retrying", "err", err)
			}
		}
	})
	for ; ctx.Err() == nil; wait.Sleep(ctx, interval) {
		if err := s.Step(ctx, time.Now()); err != nil {
			s.d.Log.Debug("realm sync jobs not updated; retrying", "err", err)
		}
	}
}

// Step starts the jobs that are due at now and that no other node has started.
func (s *Service) Step(ctx context.Context, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snap := s.d.Cache.Snapshot()
	jobs, err := s.jobs(snap, now)
	if err != nil {
		return err
	}
	var errs []error
	scheduled := map[string]bool{}
	for _, j := range jobs {
		key := RunPrefix + j.ID
		scheduled[key] = j.NextRun != 0
		last, _ := storecache.Get[run](snap, key) // a damaged record is replaced
		switch {
		case j.NextRun == 0:
		case last.Value.Since == 0:
			errs = append(errs, s.write(ctx, snap, key, &run{Since: now.Unix()}))
		case j.NextRun <= now.Unix():
			err := s.write(ctx, snap, key, &run{Since: now.Unix(), Start: now.Unix(), Error: last.Value.Error})
			if err == nil {
				_, err = s.d.Tasks.Start(ctx, "auth-realm-sync", j.Realm, func(
					ctx context.Context, t *task.Task,
				) error {
					return s.runJob(ctx, t, j)
				})
			}
			errs = append(errs, err)
		}
	}
	for kv := range snap.All(RunPrefix) {
		if !scheduled[kv.Key] {
			errs = append(errs, s.write(ctx, snap, kv.Key, nil))
		}
	}
	return errors.Join(errs...)
}

// write stores or deletes a record, unless it or the jobs have changed since snap.
func (s *Service) write(ctx context.Context, snap storecache.Snapshot, key string, r *run) error {
	old, _ := snap.Get(key)
	jobs, _ := snap.Get(jobsKey)
	op := store.Delete(key)
	if r != nil {
		op = store.Put(key, state.MustJSON(r))
	}
	revision, err := s.d.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: old.ModRevision}, {Key: jobsKey, Revision: jobs.ModRevision}},
		Then: []store.Op{op},
	})
	if err != nil {
		return err
	}
	return s.d.Cache.Await(ctx, revision)
}

// runJob syncs, records the result, and reports a failure unless the previous run failed too.
func (s *Service) runJob(ctx context.Context, t *task.Task, j job) error {
	r, failure := s.prepare(j.Realm, j.options)
	if failure == nil {
		failure = s.sync(ctx, t, r, false)
	}
	snap := s.d.Cache.Snapshot()
	last, _ := storecache.Get[run](snap, RunPrefix+j.ID) // Step wrote the record before it started this task
	next := run{Since: last.Value.Since, Start: last.Value.Start}
	var err error
	if failure != nil {
		next.Error = failure.Error()
	}
	if failure != nil && last.Value.Error == "" {
		err = s.d.Post(ctx, notify.Notification{
			Severity: notify.Error, Title: "Sync of realm " + j.Realm + " failed", Message: next.Error,
			Fields: map[string]string{
				notify.FieldType: notify.RealmSync, notify.FieldHostname: s.d.Node, notify.FieldJob: j.ID,
			},
		})
	}
	if err == nil && next != last.Value {
		err = s.write(ctx, snap, RunPrefix+j.ID, &next)
	}
	if err != nil {
		t.Logf("WARN: the result was not recorded: %v", err)
	}
	return failure
}
