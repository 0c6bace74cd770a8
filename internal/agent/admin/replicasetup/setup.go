// Package replicasetup sets up the replication of a guest in one operation on the guest's node: it chooses a target,
// creates the job and the HA resource, moves disks to local storage, and waits for the first sync.
//
// It checks no permissions, and runs no job. Invariants: the job and the HA resource exist before the task begins, and
// HA keeps managing a guest while its disks move, so an interrupted task leaves nothing to undo. Start reading at
// [Service.SetUpReplication].
package replicasetup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	setupPath = "replication/setup"
	// setupTimeout bounds the steps that run before the task starts.
	setupTimeout = 25 * time.Second
	// startTimeout is how long HA may take to start a stopped guest, and poll how often that is checked.
	startTimeout, poll = time.Minute, 100 * time.Millisecond
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node      string
	Cache     *storecache.Cache
	Files     state.Guests
	Storages  *storages.Service
	Tasks     guest.Tasks
	Processes *guest.Table
	Peers     *peer.Client
	Disks     *disks.Service
	Jobs      *replication.Scheduler
	HA        *haadmin.ResourceService
	// Assessment returns the HA manager's view of the cluster, which is the input for placement.
	Assessment func() ha.Assessment
}

// Service implements api.ReplicationSetups.
type Service struct {
	Deps
	// FreeSpace returns the available bytes of a storage on another node, or why that node cannot use it.
	FreeSpace func(ctx context.Context, node, storage string) (int64, error)
}

// New returns a new [Service], and serves the requests of other nodes with it.
func New(d Deps) *Service {
	s := &Service{Deps: d}
	s.FreeSpace = s.queryFreeSpace
	d.Peers.Handle("peer/"+setupPath, func(ctx context.Context, _ string, r request) (api.NewReplication, error) {
		return s.setUpHere(api.WithUser(ctx, r.User), r.ReplicationSetup)
	})
	return s
}

// request is a setup that another node has accepted from a user.
type request struct {
	api.ReplicationSetup
	User string `json:"user"`
}

// SetUpReplication implements api.ReplicationSetups.
func (s *Service) SetUpReplication(ctx context.Context, r api.ReplicationSetup) (api.NewReplication, error) {
	f, err := s.Files.Owner(r.VMID)
	if err != nil {
		return api.NewReplication{}, err
	}
	if f.Node == s.Node {
		return s.setUpHere(ctx, r)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*setupTimeout)
	defer cancel()
	return s.Peers.Call[api.NewReplication](ctx, f.Node, setupPath, request{r, api.UserOf(ctx)})
}

func (s *Service) setUpHere(ctx context.Context, r api.ReplicationSetup) (_ api.NewReplication, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), setupTimeout) // continue if the client disconnects
	defer cancel()
	s.Tasks.AwaitCache(ctx)
	f, err := s.Files.Readable(r.VMID)
	if err != nil {
		return api.NewReplication{}, err
	}
	m := &diskMove{Service: s, id: r.VMID, plannedConfig: f.Config, unlock: func() {}}
	if r.MoveTo != "" {
		if err := m.prepare(ctx, r); err != nil {
			return api.NewReplication{}, err
		}
		r.Job = s.Jobs.JobWith(r.VMID, r.Values) // reuse the job of an interrupted attempt
	}
	defer func() {
		if err != nil {
			m.unlock()
		}
	}()
	ct := lxcct.Of(s.Processes.Get(r.VMID))
	job, err := s.create(ctx, r, m.plannedConfig)
	out := api.NewReplication{ID: job.ID, Target: job.Target}
	reboots := job.Synchronous && ct != nil && slices.ContainsFunc(f.Config.Disks(), func(d pveconf.Disk) bool {
		isDirect := func(m lxc.Mount) bool { return m.Direct && m.Key == d.Key }
		return !d.NoReplicate && slices.ContainsFunc(ct.Spec().Mounts, isDirect)
	})
	if err != nil || r.MoveTo == "" && r.HA == nil && !reboots {
		return out, err
	}
	out.UPID, err = s.Tasks.List.Start(ctx, "replicasetup", r.VMID.String(), func(
		ctx context.Context, t *task.Task,
	) error {
		t.Logf("job %s replicates guest %s to node %s", job.ID, r.VMID, job.Target)
		if reboots {
			t.Logf("NOTE: container %s is rebooted, so that its volumes can be replicated", r.VMID)
		}
		if err := m.run(ctx, t.Logf); err != nil {
			return s.afterFailedMove(ctx, job, r.Job == "", err)
		}
		if err := s.AwaitReplica(ctx, job, t.Logf); err != nil {
			return fmt.Errorf("%w; guest %s cannot fail over until job %s has synced, which it retries by itself",
				err, r.VMID, job.ID)
		}
		return nil
	})
	return out, err
}

// Create creates the replication job and the HA resource for a guest of this node. It moves no disks and starts no
// task.
func (s *Service) Create(ctx context.Context, r api.ReplicationSetup) (pveconf.Replication, error) {
	f, err := s.Files.Readable(r.VMID)
	if err != nil {
		return pveconf.Replication{}, err
	}
	return s.create(ctx, r, f.Config)
}

// create is Create for a guest that is going to have the disks of conf.
func (s *Service) create(
	ctx context.Context, r api.ReplicationSetup, conf *pveconf.Guest,
) (job pveconf.Replication, err error) {
	if err := s.Jobs.CheckJobs(r.VMID, conf); err != nil {
		return job, err
	}
	id := r.Job
	if id == "" {
		values := map[string]string{}
		maps.Copy(values, r.Values)
		if values["target"], err = s.target(ctx, r, conf); err != nil {
			return job, err
		}
		if id, err = s.Jobs.AddJob(ctx, r.VMID, values, conf); err != nil {
			return job, err
		}
	}
	s.Tasks.AwaitCache(ctx)
	if job, err = s.Jobs.Job(id); err == nil && r.HA != nil {
		err = s.HA.AddBeforeSync(ctx, *r.HA)
	}
	if err != nil && r.Job == "" {
		err = errors.Join(err, s.Jobs.RemoveReplication(ctx, id, false, false))
	}
	return job, err
}

// AwaitReplica blocks until a job of this node has a replica. If the first sync has to wait for the guest's start, it
// logs that and returns nil.
func (s *Service) AwaitReplica(ctx context.Context, job pveconf.Replication, logf guest.Logf) error {
	if (job.Synchronous || s.Jobs.IsTrackedByQEMU(job.Guest)) && !s.awaitProcess(ctx, job.Guest) {
		when := "when it runs"
		if job.Synchronous {
			when = "in the background"
		}
		logf("NOTE: guest %s is stopped; it gets its replica %s, and cannot fail over until then", job.Guest, when)
		return context.Cause(ctx)
	}
	logf("waiting for the first sync to node %s", job.Target)
	if err := s.Jobs.AwaitSync(ctx, job, logf); err != nil {
		return fmt.Errorf("replicate guest %s to node %s: %w", job.Guest, job.Target, err)
	}
	logf("node %s has a replica of guest %s", job.Target, job.Guest)
	return nil
}

// awaitProcess reports whether a guest runs. It waits if HA is going to start it.
func (s *Service) awaitProcess(ctx context.Context, id model.VMID) bool {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for s.Processes.Get(id) == nil && s.HA.States()[id] == pveconf.HAStarted && ctx.Err() == nil {
		wait.Sleep(ctx, poll)
	}
	return s.Processes.Get(id) != nil
}
