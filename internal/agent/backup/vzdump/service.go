package vzdump

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/backup/backups"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/host/wait"
)

// TaskType is the type of a run's task.
const TaskType = "vzdump"

// Deps are the dependencies of [Service].
type Deps struct {
	Node, Cluster string
	// Restarts is the directory that records the guests to restart after a stop-mode backup. It survives a restart of
	// the agent (the per-node daemon), but not a reboot.
	Restarts  string
	Log       *slog.Logger
	Store     store.Store
	Quorate   func() bool
	Files     state.Guests
	Tasks     guest.Tasks
	Processes *guest.Table
	Hooks     *guest.Hooks
	Starter   *lifecycle.Starter
	Storages  *storages.Service
	Catalog   *backups.Catalog
	Disks     *disks.Service
	Engine    backup.Engine
	Capturers map[model.GuestKind]capture.Capturer
	// Arbiters coordinates a backup with the replication of the same disks.
	Arbiters *arbiter.Guests
	HAStatus func(model.VMID) HAStatus
	// References returns the file named backup.References, or nil. It holds the cluster settings that refer to a guest,
	// such as its HA resource. With an error, the file may be incomplete.
	References func(model.VMID) ([]byte, error)
	// ClusterDump returns a dump of the cluster's configuration. encrypted says whether the target is encrypted, and so
	// may receive secrets.
	ClusterDump func(ctx context.Context, encrypted bool) ([]byte, error)
	// NodeDefaults reads the node's vzdump.conf. Its values are already in a run's options.
	NodeDefaults func() vzdump.NodeDefaults
	// UsesSendmail reports whether a notification matcher has a sendmail target.
	UsesSendmail func() bool
	// Notify is called once at the end of each run. It may be nil.
	Notify func(ctx context.Context, o vzdump.Options, upid string, outcomes []vzdump.Outcome, err error)
}

// HAStatus describes how HA manages a guest.
type HAStatus struct {
	// Managed is set if HA is responsible for starting the guest, and Leaving if HA is about to stop, migrate or
	// relocate it.
	Managed, Leaving bool
}

// Service implements api.BackupRuns.
type Service struct {
	Deps
	// runSlot is a semaphore that allows one run at a time.
	runSlot chan struct{}

	mu      sync.Mutex
	current string // the UPID of the run that holds runSlot; guarded by mu

	// lastBackupTimes has the time of each guest's latest backup. Only the run that holds runSlot uses it.
	lastBackupTimes map[model.VMID]time.Time
}

var _ api.BackupRuns = (*Service)(nil)

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d, runSlot: make(chan struct{}, 1), lastBackupTimes: map[model.VMID]time.Time{}}
}

// SelectBackups implements api.BackupRuns.
func (s *Service) SelectBackups(ctx context.Context, sel vzdump.Selection) ([]model.VMID, error) {
	var all, members []model.VMID
	for _, g := range s.Files.List() {
		if sel.Admits(g.Config) {
			all = append(all, g.ID)
		}
	}
	if sel.Pool != "" {
		users, err := state.Read(ctx, s.Store, state.UserCfgKey)
		if err != nil {
			return nil, err
		}
		conf, _ := access.Parse(users.Value) // invalid lines are skipped and do not affect valid pools
		pool, err := conf.Pool(sel.Pool)
		if err != nil {
			return nil, err
		}
		for id := range pool.Guests {
			members = append(members, id)
		}
	}
	selected, missing := sel.Select(all, members)
	if len(missing) > 0 && len(sel.VMIDs) == 1 {
		return nil, model.Errorf(model.ErrNotFound, "guest %s does not exist; `sauh vm list` and `sauh ct list` show "+
			"the IDs", missing[0])
	}
	own := s.Files.Of(s.Node)
	local := slices.DeleteFunc(slices.Clone(selected), func(id model.VMID) bool { return !slices.Contains(own, id) })
	if len(local) == 0 && len(sel.VMIDs) == 1 {
		_, err := s.Files.Own(sel.VMIDs[0]) // the error names the guest's node
		return nil, err
	}
	return slices.Sorted(slices.Values(append(local, missing...))), nil
}

// Run implements api.BackupRuns.
func (s *Service) Run(ctx context.Context, o vzdump.Options) (upid string, err error) {
	if !s.Quorate() {
		return "", state.WriteError("start a backup", store.ErrNoQuorum)
	}
	ids := o.VMIDs // not checked here, so that a missing guest fails only its own backup and not the whole run
	if len(ids) == 0 && !o.Empty() {
		if ids, err = s.SelectBackups(ctx, o.Selection); err != nil {
			return "", err
		}
	}
	r := &run{Service: s, opts: o, location: backup.Location{Dump: o.DumpDir}}
	if err := r.prepare(ctx, ids); err != nil {
		return "", err
	}
	subject := ""
	if len(ids) == 1 {
		subject = ids[0].String()
	}
	upid, err = s.Tasks.List.Start(ctx, TaskType, subject, func(ctx context.Context, t *task.Task) error {
		defer r.closeStream()
		r.task = t
		err := r.execute(backup.WithLog(ctx, r.logf), ids)
		r.mail(ctx, err)
		s.Tasks.AwaitCache(ctx)
		if s.Notify != nil {
			s.Notify(context.WithoutCancel(ctx), o, t.UPID(), r.outcomes, err)
		}
		return err
	})
	if err != nil {
		r.closeStream()
	}
	return upid, err
}

// acquireRunSlot waits until no other run is in progress on this node.
func (s *Service) acquireRunSlot(ctx context.Context, o vzdump.Options, t *task.Task) (done func(), err error) {
	s.mu.Lock()
	other := s.current
	s.mu.Unlock()
	switch {
	case other == "":
	case o.StopRunning:
		t.Logf("stopping the backup in progress: %s", other)
		if err := s.Tasks.List.CancelTask(ctx, other); err != nil && !errors.Is(err, model.ErrNotFound) {
			return nil, err
		}
	default:
		t.Logf("NOTE: waiting for the backup in progress: %s", other)
	}
	select {
	case s.runSlot <- struct{}{}:
	default:
		select {
		case s.runSlot <- struct{}{}:
		case <-ctx.Done():
			return nil, causeOf(ctx)
		case <-time.After(o.LockWait):
			return nil, model.Errorf(model.ErrBusy,
				"another backup is still running on node %s after %s; wait for it, or raise lockwait",
				s.Node, o.LockWait)
		}
	}
	s.setCurrent(t.UPID())
	return func() {
		s.setCurrent("")
		<-s.runSlot
	}, nil
}

func (s *Service) setCurrent(upid string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = upid
}

// nextTime returns the time of a new backup. Backup names have a resolution of one second, so it waits for the next
// second if the guest already has a backup in this one.
func (s *Service) nextTime(ctx context.Context, id model.VMID) time.Time {
	if time.Now().Truncate(time.Second).Equal(s.lastBackupTimes[id]) {
		wait.Sleep(ctx, time.Until(s.lastBackupTimes[id].Add(time.Second)))
	}
	s.lastBackupTimes[id] = time.Now().Truncate(time.Second)
	return s.lastBackupTimes[id]
}

// causeOf returns why ctx has ended, or nil.
func causeOf(ctx context.Context) error {
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return errors.New("the backup was cancelled")
}

// summarize returns the error of a run with these outcomes.
func summarize(outcomes []vzdump.Outcome) error {
	var failed []string
	for _, o := range outcomes {
		if o.Error != "" {
			failed = append(failed, fmt.Sprintf("backup of %s failed: %s", subjectOf(o.VMID), o.Error))
		}
	}
	const shown = 3
	switch {
	case len(failed) == 0:
		return nil
	case len(outcomes) == 1:
		return errors.New(failed[0])
	case len(failed) > shown:
		return fmt.Errorf("%d of %d backups failed; the task's log has the reasons", len(failed), len(outcomes))
	}
	return fmt.Errorf("%d of %d backups failed: %s", len(failed), len(outcomes), strings.Join(failed, "; "))
}

func subjectOf(id model.VMID) string {
	if id == 0 {
		return "the cluster's configuration"
	}
	return "guest " + id.String()
}
