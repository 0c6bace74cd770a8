package agent

import (
	"context"
	"errors"
	"fmt"
	"os"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// openStore starts this node's access to the configuration store: an embedded etcd member if the node has a vote, and a
// client of the voting nodes otherwise.
func (m *Member) openStore(
	ctx context.Context, p nodeconfig.Paths, ms *nodeconfig.Membership, timings lease.Params, quotaMiB int64,
) (err error) {
	_, statErr := os.Stat(p.Membership()) // the membership file is written after the store's first start
	m.client.VerifyConnection = m.verifyServer
	m.Directory = voting.NewDirectory(ms, p.Nodes(), m.client)
	m.Hybrid, err = hybrid.Open(ctx, hybrid.Config{
		Member: etcd.Config{
			Name: m.Name, DataDir: p.StoreData(), Addresses: ms.Node.Addresses(),
			TLS: etcd.TLSFiles{CA: p.CACert(), Cert: p.NodeCert(), Key: p.NodeKey()}, Token: ms.Cluster.UUID,
			Initial: ms.Initial, Existing: ms.Existing, HasRun: statErr == nil,
			QuotaBytes: quotaMiB << 20,
			Slowdown:   timings.Slowdown, Logger: m.Log.With("part", "store"), Verify: m.verifyStorePeer,
		},
		Network: m.Directory, Verify: m.Directory.Verify,
		Fallback: func() (dump.Dump, error) { return recovery.SnapshotsIn(p).Newest(ms.Cluster.UUID) },
	})
	return err
}

// runVoting keeps the list of the other nodes and this node's vote up to date until the member is closed.
func (m *Member) runVoting() {
	if m.Hybrid == nil {
		return
	}
	m.Routines.Go(func() { m.Directory.Follow(m.Ctx, m.Cache, m.Log) })
	m.Routines.Go(func() { m.Voting.Run(m.Ctx) })
	m.Routines.Go(func() { m.Membership.Sweep(m.Ctx, m.Voting.ReplaceAfter/voting.ReplaceLeases) })
}

// leaseStore returns the store through which the node renews its lease.
func (l *nodeLayer) leaseStore() store.Store {
	if l.Hybrid == nil {
		return l.Store
	}
	return &state.AfterCatchUp{Store: l.Store, Cache: l.Cache}
}

// votesOf returns the votes that an online node contributes to the quorum. If this node's etcd member is stopped, it
// counts 0 whatever its record says, because the record cannot be updated without quorum.
func (m *Member) votesOf(n model.Node) int {
	if n.Name == m.Name && m.Hybrid != nil && m.Hybrid.Member() == nil {
		return 0
	}
	return n.ActiveVotes()
}

// storeStatus describes the store of a running member.
func (m *Member) storeStatus(p nodeconfig.Paths) *api.StoreStatus {
	if m.Hybrid == nil {
		return nil
	}
	server := m.Hybrid.Member()
	switch damage := m.Hybrid.Damage(); {
	case damage != "":
		return &api.StoreStatus{State: api.StoreResynchronizing, Problem: damage}
	case m.Hybrid.Suspended():
		return &api.StoreStatus{State: api.StoreNoSpace, Problem: etcd.DiskFull(p.StoreData()).Error()}
	case server == nil:
		return &api.StoreStatus{State: api.StoreOK}
	}
	u := server.Usage()
	s := &api.StoreStatus{
		State: api.StoreOK, SizeBytes: u.SizeBytes, InUseBytes: u.InUseBytes, QuotaBytes: u.QuotaBytes,
	}
	if u.Alarm {
		s.State = api.StoreFull
		s.Problem = fmt.Sprintf("writes are refused; this node's database has %s, and its limit is %s",
			units.FormatBytes(u.SizeBytes), units.FormatBytes(u.QuotaBytes))
	}
	return s
}

// stoppedStoreStatus returns the problem that prevents this node's etcd member from starting, or nil. If checkFiles is
// set, it also reads the database files, so the caller must be sure that no agent is about to open them.
func stoppedStoreStatus(p nodeconfig.Paths, checkFiles bool) *api.StoreStatus {
	dir := p.StoreData()
	if damage := hybrid.DamageIn(dir); damage != "" {
		return &api.StoreStatus{State: api.StoreResynchronizing, Problem: damage}
	}
	if hybrid.IsClient(dir) {
		return nil
	}
	if checkFiles {
		if err := etcd.Check(dir, true); errors.Is(err, etcd.ErrDamaged) {
			return &api.StoreStatus{State: api.StoreResynchronizing, Problem: err.Error()}
		}
	}
	if err := etcd.CheckSpace(dir); err != nil {
		return &api.StoreStatus{State: api.StoreNoSpace, Problem: err.Error()}
	}
	return nil
}

// storeStartError returns the reason why a starting agent waits for its store, or nil.
func storeStartError(p nodeconfig.Paths) error {
	switch s := stoppedStoreStatus(p, false); {
	case s == nil:
		return nil
	case s.State == api.StoreNoSpace:
		return model.Errorf(model.ErrUnavailable, "%s; the agent then continues by itself", s.Problem)
	default:
		return model.Errorf(model.ErrUnavailable, "%s; the node waits for the other nodes to have quorum; "+
			"if no majority of the nodes is intact, run `sauh cluster recover` on one that is, "+
			"or else `sauh cluster restore FILE` with a backup",
			s.Problem)
	}
}

// storeIssue converts the store's status to an issue for `sauh doctor`. It returns nil if the store is healthy.
func storeIssue(s *api.StoreStatus) *core.Issue {
	if s == nil || s.State == api.StoreOK {
		return nil
	}
	codes := map[string]core.Code{
		api.StoreResynchronizing: core.StoreDamaged, api.StoreNoSpace: core.StoreNoSpace, api.StoreFull: core.StoreFull,
	}
	return &core.Issue{Code: codes[s.State], Text: s.Problem}
}
