package etcd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"sauh.dev/sauh/internal/cluster/store"
)

// Seed creates cfg.DataDir, which must not exist, for the only member of a new cluster that holds the keys and values
// of kvs. The keys get new revisions in the order of kvs, all greater than the parameter after. It opens no port, so
// the node's present member may still run, and it ignores cfg.Initial, cfg.Existing and cfg.TLS. After an error the
// caller removes the directory.
func Seed(ctx context.Context, cfg Config, kvs []store.KV, after int64) error {
	if err := seed(ctx, cfg, kvs, after); err != nil {
		return fmt.Errorf("create a store in %s: %w", cfg.DataDir, err)
	}
	return nil
}

func seed(ctx context.Context, cfg Config, kvs []store.KV, after int64) error {
	if err := os.Mkdir(cfg.DataDir, 0o700); err != nil {
		return err
	}
	cfg.Initial, cfg.Existing = nil, false
	ec, err := cfg.embed()
	if err != nil {
		return err
	}
	if err := startAtRevision(filepath.Join(cfg.DataDir, "member", "snap"), after); err != nil {
		return err
	}
	ec.ListenPeerUrls, ec.PeerTLSInfo = nil, transport.TLSInfo{}
	ec.ZapLoggerBuilder = embed.NewZapLoggerBuilder(newZap(cfg.Logger))
	// Neither the first revision nor the keys are in the log. A restarted member's log begins at its last snapshot, so
	// with one on disk every joining member receives the data file instead of replaying the log.
	ec.SnapshotCount = 1
	if err := fill(ctx, ec, kvs); err != nil {
		return err
	}
	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), filepath.Join(cfg.DataDir, "member", "wal"))
	if err == nil && (len(snapshots) == 0 || snapshots[len(snapshots)-1].GetIndex() == 0) {
		err = errors.New("the log has no snapshot")
	}
	return err
}

// startAtRevision creates a data file without keys whose history begins at revision.
func startAtRevision(dir string, revision int64) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	file := backend.NewDefaultBackend(zap.NewNop(), filepath.Join(dir, "db"))
	schema.CreateMetaBucket(file.BatchTx())
	mvcc.SetScheduledCompact(file.BatchTx(), revision)
	mvcc.SetFinishedCompact(file.BatchTx(), revision)
	return file.Close()
}

func fill(ctx context.Context, ec *embed.Config, kvs []store.KV) error {
	e, err := embed.StartEtcd(ec)
	if err != nil {
		return err
	}
	defer e.Close() // which commits the data file
	select {
	case <-e.Server.ReadyNotify():
	case <-e.Server.StopNotify():
		return store.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
	for _, kv := range kvs {
		e.Server.KV().Put([]byte(kv.Key), kv.Value, lease.NoLease)
	}
	return nil
}
