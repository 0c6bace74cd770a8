package agent

import (
	"context"
	"os"

	"sauh.dev/sauh/internal/agent/nodeconfig"
	"sauh.dev/sauh/internal/agent/recovery"
	"sauh.dev/sauh/internal/agent/voting"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/core/lease"
)

// openStore starts this node's store: its own member if it has a vote, and a client of the voters otherwise.
func (m *Member) openStore(ctx context.Context, p nodeconfig.Paths, ms *nodeconfig.Membership, times lease.Params, quotaMiB int64) (err error) {
	_, unrecorded := os.Stat(p.Membership()) // it is written after the store's first start
	m.client.VerifyConnection = m.verifyServer
	m.Directory = voting.NewDirectory(ms, p.Nodes(), m.client)
	m.Hybrid, err = hybrid.Open(ctx, hybrid.Config{
		Member: etcd.Config{
			Name: m.Name, DataDir: p.StoreData(), Addresses: ms.Node.Addresses(),
			TLS: etcd.TLSFiles{CA: p.CACert(), Cert: p.NodeCert(), Key: p.NodeKey()}, Token: ms.Cluster.UUID,
			Initial: ms.Initial, Existing: ms.Existing, HasRun: unrecorded == nil,
			QuotaBytes: quotaMiB << 20,
			Slowdown:   times.Slowdown, Logger: m.Log.With("part", "store"), Verify: m.verifyStorePeer,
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
	m.Routines.Go(func() { m.Directory.Follow(m.Ctx, m.Mirror, m.Log) })
	m.Routines.Go(func() { m.Voting.Run(m.Ctx) })
}
