package recovery

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Paths nodeconfig.Paths
	Log   *slog.Logger
	Tasks *task.List
	// Member returns the node's running membership, or why it has none.
	Member func() (*Member, error)
	// Self describes this machine as a node; "" is its configured name.
	Self func(ctx context.Context, name string) (model.Node, error)
	// Profile returns the lease profile of a cluster.
	Profile func(model.Cluster) (lease.Params, error)
	// Replace stops the member old, which is nil if none runs, and starts the new generation: the cluster with its
	// rebuilt etcd store. It returns when guests can start. If it returns ErrChanged, it has changed nothing.
	Replace func(ctx context.Context, old *Member, p *Pending, logf guest.Logf) error
}

// Service implements api.Recovery. It outlives the node's memberships.
type Service struct {
	Deps
	// Startup is the start of the recorded membership, which a restore may interrupt.
	Startup Startup

	busy sync.Mutex // held by Recover and Restore
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

var (
	// ErrChanged means that the node's situation is no longer the one that was checked.
	ErrChanged = model.Errorf(model.ErrConflict,
		"this node has regained quorum or changed its membership, and was left as it is; see `sauh cluster status`")

	errBusy = model.Errorf(model.ErrBusy,
		"a recovery or restore is already in progress on this node; wait for it to finish")
)

// ConfigSnapshots implements api.Recovery.
func (s *Service) ConfigSnapshots(context.Context) ([]api.ConfigSnapshot, error) {
	return SnapshotsIn(s.Paths).List()
}

// Backup implements api.Recovery.
func (s *Service) Backup(ctx context.Context, snapshot string) (api.ConfigBackup, error) {
	if snapshot != "" {
		d, err := SnapshotsIn(s.Paths).Load(snapshot)
		if err != nil {
			return api.ConfigBackup{}, err
		}
		return encode(d)
	}
	d, err := s.current(ctx)
	if err != nil {
		return api.ConfigBackup{}, err
	}
	return encode(d)
}

func (s *Service) current(ctx context.Context) (dump.Dump, error) {
	m, err := s.Member()
	if err == nil && m.Quorate() {
		err = m.CatchUp(ctx)
	}
	if err != nil {
		return dump.Dump{}, err
	}
	return m.dump(), nil
}

// attempt prepares a new generation from d. m is the running member, or nil.
func (s *Service) attempt(m *Member, d dump.Dump, survivors []string) (*Attempt, error) {
	source, err := NewSource(d)
	if err != nil {
		return nil, err
	}
	profile, err := s.Profile(source.Cluster)
	at := &Attempt{Source: source, Survivors: survivors, Profile: profile}
	if m != nil {
		at.Storages, at.Quorate, at.Damaged = m.Storages, m.Quorate, m.Damaged
		at.Heartbeat = func(node string) bool {
			sign, ok := m.Heartbeats.LastSeen(node)
			return ok && sys.BootTime()-sign.At < profile.SuspectAfter()
		}
	}
	return at, err
}

func (s *Service) planRecovery(ctx context.Context, m *Member, survivors []string) (*Attempt, api.RecoveryPlan, error) {
	attempt, err := s.attempt(m, m.dump(), survivors)
	if err != nil {
		return nil, api.RecoveryPlan{}, err
	}
	var found bool
	if attempt.Self, found = attempt.Node(m.Node); !found {
		// The node has deleted its record in order to leave. Its guests are gone, but it still has the configuration.
		ms, err := nodeconfig.LoadMembership(s.Paths.Membership())
		if err != nil || ms == nil {
			return nil, api.RecoveryPlan{}, cmp.Or(err, ErrChanged)
		}
		attempt.Self = ms.Node
	}
	// The record may be older than the certificate or the addresses, which change without quorum.
	attempt.Self.Certificate, attempt.Self.PublicKey = certs.Fingerprint(m.Certs.Cert()), certs.KeyID(m.Certs.Cert())
	attempt.Self.Cluster, attempt.Self.Mgmt = m.Addresses[0].String(), m.Addresses[len(m.Addresses)-1].String()
	plan, err := attempt.Plan(ctx)
	return attempt, plan, err
}

// PlanRecovery implements api.Recovery.
func (s *Service) PlanRecovery(ctx context.Context, survivors []string) (api.RecoveryPlan, error) {
	m, err := s.Member()
	if err != nil {
		return api.RecoveryPlan{}, err
	}
	_, plan, err := s.planRecovery(ctx, m, survivors)
	return plan, err
}

// Recover implements api.Recovery.
func (s *Service) Recover(ctx context.Context, cluster string, survivors []string) (upid string, err error) {
	if !s.busy.TryLock() {
		return "", errBusy
	}
	defer func() {
		if err != nil {
			s.busy.Unlock()
		}
	}()
	m, err := s.Member()
	if err != nil {
		return "", err
	}
	if cluster != m.Cluster.Name {
		return "", model.Invalidf("clustername", "this node is in cluster %s, not %q", m.Cluster.Name, cluster)
	}
	attempt, plan, err := s.planRecovery(ctx, m, survivors)
	if err != nil {
		return "", err
	}
	if plan.Refusal != "" {
		return "", model.Errorf(model.ErrBusy, "%s", plan.Refusal)
	}
	return s.Tasks.Start(ctx, "clusterrecover", cluster, func(ctx context.Context, t *task.Task) error {
		defer s.busy.Unlock()
		return s.startGeneration(ctx, m, attempt, t.Logf)
	})
}

// Restore implements api.Recovery.
func (s *Service) Restore(ctx context.Context, r api.RestoreRequest, backup io.Reader) (api.RecoveryPlan, error) {
	if !s.busy.TryLock() {
		return api.RecoveryPlan{}, errBusy
	}
	defer s.busy.Unlock()
	d, err := dump.Read(backup)
	if errors.Is(err, dump.ErrNewer) {
		return api.RecoveryPlan{}, model.Errorf(model.ErrInvalid, "cannot restore this file: %v", err)
	} else if err != nil {
		return api.RecoveryPlan{}, model.Errorf(model.ErrInvalid, "cannot restore this file: %v; "+
			"use an unchanged file from `sauh cluster backup` or `sauh cluster snapshots`", err)
	}
	m, memberErr := s.Member()
	attempt, err := s.attempt(m, d, r.Survivors)
	if err != nil {
		return api.RecoveryPlan{}, err
	}
	name, err := s.checkRestorable(m, memberErr, attempt.Cluster)
	if err != nil {
		return api.RecoveryPlan{}, err
	}
	if attempt.Self, err = s.Self(ctx, cmp.Or(r.NodeName, name)); err != nil {
		return api.RecoveryPlan{}, err
	}
	attempt.Restore = true
	attempt.Storages = storages.New(storages.Deps{
		Node: attempt.Self.Name, Profile: attempt.Profile, Mounts: s.Paths.Mounts(),
	})
	plan, err := attempt.Plan(ctx)
	if err != nil || r.DryRun {
		return plan, err
	}
	if plan.Refusal != "" {
		return plan, model.Errorf(model.ErrBusy, "%s", plan.Refusal)
	}
	// Run the restore as a task, so that a stopping agent waits for it. The task's ID would be of no use to the caller,
	// because the node's name may change.
	upid, err := s.Tasks.Start(ctx, "clusterrestore", attempt.Cluster.Name, func(
		ctx context.Context, t *task.Task,
	) error {
		return s.startGeneration(ctx, m, attempt, t.Logf)
	})
	if err != nil {
		return plan, err
	}
	return plan, s.Tasks.Wait(context.WithoutCancel(ctx), upid)
}

// checkRestorable refuses a restore on a member whose own store works. memberErr is the reason why m is nil. It returns
// the node's name in the cluster, if it has one.
func (s *Service) checkRestorable(m *Member, memberErr error, backup model.Cluster) (string, error) {
	ms, err := nodeconfig.LoadMembership(s.Paths.Membership())
	switch {
	case err != nil || ms == nil:
		return "", err
	case ms.Cluster.UUID != backup.UUID:
		return "", model.Errorf(model.ErrExists, "this node is a member of cluster %s, and the backup is of another "+
			"cluster; run `sauh cluster leave` first, or `sauh cluster destroy %[1]s` if this is its only node",
			ms.Cluster.Name)
	case m == nil && !s.Startup.waiting():
		return "", memberErr
	case m != nil && m.Quorate():
		return "", model.Errorf(model.ErrExists, "this node is a member of cluster %s, which has quorum; "+
			"a backup can only replace a cluster that is lost", ms.Cluster.Name)
	case m != nil && !m.Damaged:
		if _, incompleteErr := NewSource(m.dump()); incompleteErr == nil {
			return "", model.Errorf(model.ErrExists, "this node still has the current configuration of cluster %s; "+
				"run `sauh cluster recover` instead", ms.Cluster.Name)
		}
	}
	return ms.Node.Name, nil
}

// startGeneration replaces the member old, or none, by the only voter of a new generation. Guests keep running.
func (s *Service) startGeneration(ctx context.Context, old *Member, attempt *Attempt, logf guest.Logf) error {
	if err := attempt.Observe(ctx, logf); err != nil {
		return err
	}
	if old != nil {
		if err := SnapshotsIn(s.Paths).SaveBeforeRecovery(old.dump()); err != nil {
			return err
		}
	}
	logf("building a new store from %d records", len(attempt.Dump.KVs))
	pending, err := attempt.Stage(ctx, s.Paths, s.Log.With("part", "store"))
	if err != nil {
		return err
	}
	if old != nil && (old.Quorate() || !attempt.Restore && old.Cache.Snapshot().Revision() != attempt.Dump.Revision) {
		err = ErrChanged
	} else {
		err = s.Replace(context.WithoutCancel(ctx), old, pending, logf)
	}
	if errors.Is(err, ErrChanged) {
		return errors.Join(err, discard(s.Paths))
	}
	if err == nil {
		logf("cluster %s has quorum, and node %s is its only voter", attempt.Cluster.Name, attempt.Self.Name)
	}
	return err
}
