package backupjobs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
)

// The store (etcd) keys of this package. Job IDs are escaped as in a URL.
const (
	JobsKey        = model.ConfigPrefix + vzdump.JobsFile
	DefaultsKey    = model.ConfigPrefix + vzdump.DefaultsFile
	planPrefix     = model.BackupJobPrefix + "plan/"     // + job: vzdump.Plan
	progressPrefix = model.BackupJobPrefix + "progress/" // + job + "/" + node: vzdump.Progress
)

func planKey(job string) string { return planPrefix + url.PathEscape(job) }

func progressKey(job, node string) string { return progressPrefix + url.PathEscape(job) + "/" + node }

// startWait is how long a request to run a job waits for the nodes to start their parts (each node's share of the run),
// which they normally do at once.
const startWait = 15 * time.Second

// Deps are the dependencies of [Service].
type Deps struct {
	Node    string
	Log     *slog.Logger
	Store   store.Store
	Cache   *storecache.Cache
	Quorate func() bool
	Online  func(node string) bool
	Users   func() (*access.Database, error)
	// DefaultsFile is the node's vzdump.conf, or "" for none.
	DefaultsFile string
	// Task returns a task of this node.
	Task func(ctx context.Context, upid string) (model.Task, error)
	// Start starts a task that backs up guests of this node, and that calls [Service.Notify] before it ends.
	Start func(ctx context.Context, o vzdump.Options) (upid string, err error)
	// Resolve finds the backup with a volume ID, and Engine reads it.
	Resolve func(ctx context.Context, volume string) (location backup.Location, name string, err error)
	Engine  backup.Engine
	// Post queues a notification.
	Post func(ctx context.Context, n notify.Notification) error
}

// Service implements api.BackupJobs.
type Service struct {
	Deps
	// reportArrived signals Run that reports has a new entry.
	reportArrived chan struct{}

	mu      sync.Mutex
	reports []report // not yet processed by Run; guarded by mu
}

// report is a result that is still to be recorded and announced.
type report struct {
	vzdump.Report
	failureOnly bool
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d, reportArrived: make(chan struct{}, 1)} }

// Notify receives the result of any backup run on this node. It does not block.
func (s *Service) Notify(_ context.Context, o vzdump.Options, upid string, outcomes []vzdump.Outcome, runErr error) {
	r := vzdump.Report{Node: s.Node, JobID: o.JobID, UPID: upid, Outcomes: slices.Clone(outcomes)}
	if runErr != nil {
		r.Error = runErr.Error()
	}
	s.report(report{r, o.FailureOnly})
}

func (s *Service) report(r report) {
	s.mu.Lock()
	s.reports = append(s.reports, r)
	s.mu.Unlock()
	select {
	case s.reportArrived <- struct{}{}:
	default:
	}
}

// reportPlanFailures reports the failures that no backup task will report: the problems of a plan that has just begun,
// and the parts of the nodes in lost. The planner (the node that watches the job's schedule) has abandoned those,
// because the nodes are offline or did not start them.
func (s *Service) reportPlanFailures(job string, p vzdump.Plan, begun bool, lost []string) {
	if begun && len(p.Problems) > 0 {
		s.report(report{Node: s.Node, JobID: job, Error: strings.Join(p.Problems, "; ")})
	}
	for _, node := range lost {
		s.report(report{Node: node, JobID: job, Error: p.Parts[node].Lost})
	}
}

func jobsIn(snap storecache.Snapshot) (vzdump.JobFile, error) {
	f, err := storecache.Decode(snap, JobsKey, vzdump.ParseJobs)
	return f.Value, err
}

func (s *Service) progressView(snap storecache.Snapshot, job string) vzdump.View {
	records, _ := storecache.List[vzdump.Progress](snap, progressKey(job, "")) // a damaged record counts as none
	v := vzdump.View{Progress: map[string]vzdump.Progress{}, Online: s.online}
	for node, r := range records {
		v.Progress[node] = r.Value
	}
	return v
}

func (s *Service) online(node string) bool { return node == s.Node || s.Online(node) }

// BackupJobs implements api.BackupJobs.
func (s *Service) BackupJobs() (jobs []api.BackupJob, err error) {
	snap := s.Cache.Snapshot()
	f, err := jobsIn(snap)
	for _, j := range f.Jobs() {
		record, _ := storecache.Get[vzdump.Plan](snap, planKey(j.ID)) // the planner replaces a damaged record
		p := record.Value
		row := api.BackupJob{
			Job: j, LastRun: p.Start, LastSuccess: p.LastSuccess,
			LastStatus: p.Status(s.progressView(snap, j.ID)),
		}
		if row.LastStatus == vzdump.StatusOK {
			row.LastSuccess = p.Start
		}
		p.Tick(j, time.Now()) // the planner may not have seen a new schedule yet
		row.NextRun = p.Next
		jobs = append(jobs, row)
	}
	return jobs, err
}

// settings returns an inventory that has only the settings: no guests, pools or nodes.
func (s *Service) settings(snap storecache.Snapshot) (vzdump.Inventory, error) {
	inv := vzdump.Inventory{Storages: map[string]vzdump.Storage{}}
	defaults, _ := snap.Get(DefaultsKey)
	inv.Defaults, _, inv.DefaultsErr = vzdump.ParseDefaults(defaults.Value)
	inv.Defaults = vzdump.Override(inv.Defaults, s.NodeDefaults().Values)
	storages, err := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	for _, st := range storages.Value {
		retention, _ := st.Section.Get("prune-backups")
		supported := st.Unsupported == "" && slices.Contains(st.Content, "backup")
		inv.Storages[st.ID] = vzdump.Storage{
			Backups: supported && !st.Disable, Disabled: supported && st.Disable, Nodes: st.Nodes, Retention: retention,
		}
	}
	return inv, err
}

// WithBackupDefaults implements api.BackupDefaults.
func (s *Service) WithBackupDefaults(params map[string]string) (map[string]string, error) {
	inv, err := s.settings(s.Cache.Snapshot())
	if err != nil {
		return nil, err
	}
	return inv.WithDefaults(params)
}

// BackupInventory implements api.BackupJobs.
func (s *Service) BackupInventory() (vzdump.Inventory, error) {
	snap := s.Cache.Snapshot()
	inv, err := s.settings(snap)
	if err != nil {
		return inv, err
	}
	users, err := s.Users()
	if err != nil {
		return inv, err
	}
	inv.Guests, inv.Pools = map[model.VMID]vzdump.Guest{}, map[string][]model.VMID{}
	for name, pool := range users.Pools {
		inv.Pools[name] = slices.Collect(maps.Keys(pool.Guests))
	}
	for _, g := range state.GuestsIn(snap) {
		inv.Guests[g.ID] = vzdump.Guest{ID: g.ID, Node: g.Node, Config: g.Config}
	}
	for _, n := range (state.Roster{Cache: s.Cache}).Hosts() {
		inv.Nodes = append(inv.Nodes, n.Name)
	}
	return inv, nil
}

var errUnchanged = errors.New("unchanged")

// EditBackupJobs implements api.BackupJobs.
func (s *Service) EditBackupJobs(ctx context.Context, change func(*vzdump.JobFile) error) error {
	err := state.EditFile(ctx, s.Store, "change the backup jobs", JobsKey, func(old []byte) ([]byte, error) {
		f, err := vzdump.ParseJobs(old)
		if err != nil {
			return nil, state.InFile(JobsKey, err)
		}
		before := f.Bytes()
		if err := change(&f); err != nil {
			return nil, err
		}
		if bytes.Equal(before, f.Bytes()) {
			return nil, errUnchanged
		}
		return f.Bytes(), nil
	})
	if err != nil && !errors.Is(err, errUnchanged) {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, JobsKey)
}

// RemoveGuest removes a guest that is being destroyed from all jobs.
func (s *Service) RemoveGuest(ctx context.Context, id model.VMID) error {
	if f, _ := jobsIn(s.Cache.Snapshot()); len(f.Jobs()) == 0 { // a file that cannot be parsed has no jobs
		return nil
	}
	return s.EditBackupJobs(ctx, func(f *vzdump.JobFile) error { return f.RemoveGuest(id) })
}

// RunBackupJob implements api.BackupJobs.
func (s *Service) RunBackupJob(ctx context.Context, id string) ([]api.BackupJobTask, error) {
	changed, stop := s.Cache.Subscribe(progressKey(id, ""))
	defer stop()
	p, err := s.beginNow(ctx, id)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	for {
		tasks, complete := tasksOf(p, s.progressView(s.Cache.Snapshot(), id))
		if complete || ctx.Err() != nil {
			return tasks, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (s *Service) beginNow(ctx context.Context, id string) (p vzdump.Plan, err error) {
	f, err := jobsIn(s.Cache.Snapshot())
	if err != nil {
		return p, err
	}
	j, err := f.Job(id)
	if err != nil {
		return p, err
	}
	inv, err := s.BackupInventory()
	if err == nil {
		_, err = inv.Options(j)
	}
	if err != nil {
		return p, model.Errorf(model.ErrInvalid, "backup job '%s' cannot run: %v", id, err)
	}
	var abandonedNodes []string
	err = state.EditRecord(ctx, s.Store, "start backup job "+id, planKey(id), func(old []byte) ([]byte, error) {
		if p = (vzdump.Plan{}); json.Unmarshal(old, &p) != nil {
			p = vzdump.Plan{}
		}
		v := s.progressView(s.Cache.Snapshot(), id)
		switch p.Status(v) {
		case vzdump.StatusRunning:
			return nil, model.Errorf(model.ErrBusy, "backup job '%s' is still running; see 'sauh task list'", id)
		case vzdump.StatusOK:
			p.LastSuccess = p.Start
		}
		p.Begin(j, inv, v, s.Node, rand.Text(), time.Now())
		p.User, abandonedNodes = api.UserOf(ctx), p.GiveUp(v, false)
		return state.MustJSON(p), nil
	})
	if err != nil {
		return p, err
	}
	s.reportPlanFailures(id, p, true, abandonedNodes)
	return p, state.AwaitCached(ctx, s.Store, s.Cache, planKey(id))
}

// tasksOf lists the tasks of a run, and reports whether every node has started its part or failed to.
func tasksOf(p vzdump.Plan, v vzdump.View) (tasks []api.BackupJobTask, complete bool) {
	complete = true
	for _, problem := range p.Problems {
		tasks = append(tasks, api.BackupJobTask{Error: problem})
	}
	for _, node := range slices.Sorted(maps.Keys(p.Parts)) {
		t := api.BackupJobTask{Node: node}
		switch part, progress := p.Parts[node], v.Progress[node]; {
		case progress.Part == part.ID && progress.UPID != "":
			t.UPID = progress.UPID
		case progress.Part == part.ID && progress.Done:
			t.Error = progress.Error
		default:
			t.Error = cmp.Or(part.Lost, "the node has not started the backup yet")
			complete = complete && part.Lost != ""
		}
		tasks = append(tasks, t)
	}
	return tasks, complete
}
