package etcd

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"syscall"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"sauh.dev/sauh/internal/cluster/store/etcd/boltfile"
)

// prepare refuses a data directory on which etcd would crash.
func (c *Config) prepare() error {
	if c.DataDir == "" {
		return nil // see validate
	}
	if err := Check(c.DataDir, c.HasRun); err != nil {
		return err
	}
	if db := datadir.ToBackendFileName(c.DataDir); !hasData(c.DataDir) {
		if _, err := checkDB(db); errors.Is(asDamage(db, err), ErrDamaged) && !errors.Is(err, fs.ErrNotExist) &&
			!errors.Is(err, boltfile.ErrInUse) {
			if err := os.Remove(db); err != nil { // half written by an interrupted first start
				return err
			}
		}
	}
	return CheckSpace(c.DataDir)
}

// exitHooks replace etcd's panic or bare exit with one message if the cause is a full disk or damage. etcd cannot be
// stopped cleanly from there, so the process still exits. The next Start returns the cause.
func (c *Config) exitHooks() []zap.Option {
	return []zap.Option{
		zap.WithPanicHook(exitHook{c.DataDir, c.Logger, zapcore.WriteThenPanic}),
		zap.WithFatalHook(exitHook{c.DataDir, c.Logger, zapcore.WriteThenFatal}),
	}
}

type exitHook struct {
	dir       string
	log       *slog.Logger
	otherwise zapcore.CheckWriteHook
}

// OnWrite implements zapcore.CheckWriteHook.
func (h exitHook) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	reason := h.explain(e.Message, fields)
	if reason == nil {
		h.otherwise.OnWrite(e, fields)
		return
	}
	if h.log != nil {
		h.log.Error("restarting: " + reason.Error())
	}
	zapcore.WriteThenFatal.OnWrite(e, fields)
}

// explain returns the cause of a fatal message, or nil if it is unknown, and records damage for the next start.
func (h exitHook) explain(message string, fields []zapcore.Field) error {
	var cause error
	for _, f := range fields {
		if err, ok := f.Interface.(error); ok {
			cause = err
		}
	}
	// bbolt formats some errors with %s.
	if cause != nil && (strings.Contains(cause.Error(), syscall.ENOSPC.Error()) || errors.Is(cause, syscall.EDQUOT)) {
		return DiskFull(h.dir)
	}
	if damage := damageIn(h.dir, message, cause); damage != nil {
		return errors.Join(damage, recordDamage(h.dir, damage))
	}
	return nil
}

// startEtcd starts the member. A joining member must list exactly the current members. If another node has been added
// since it got its list, it fetches the list from its peers and retries, once for each such node.
func startEtcd(ctx context.Context, ec *embed.Config) (*embed.Etcd, error) {
	for attempt := 0; ; attempt++ {
		e, err := embed.StartEtcd(ec)
		// etcd has no sentinel for it
		outdated := err != nil && strings.Contains(err.Error(), "error validating peerURLs")
		if !outdated || attempt == maxLearners || ctx.Err() != nil {
			return e, err
		}
		if refreshErr := refreshInitialCluster(ec); refreshErr != nil {
			return nil, errors.Join(err, refreshErr)
		}
	}
}

// refreshInitialCluster replaces the list of initial members by the one that the listed peers have now.
func refreshInitialCluster(ec *embed.Config) error {
	listed, _, err := ec.PeerURLsMapAndToken("etcd")
	if err != nil {
		return err
	}
	own := listed[ec.Name].StringSlice()
	delete(listed, ec.Name)
	transport, err := rafthttp.NewRoundTripper(ec.PeerTLSInfo, changeTimeout)
	if err != nil {
		return err
	}
	cluster, err := etcdserver.GetClusterFromRemotePeers(nil, listed.URLs(), transport)
	if err != nil {
		return err
	}
	var members []Member
	for _, m := range cluster.Members() {
		members = append(members, memberOf(m))
	}
	if !slices.ContainsFunc(members, func(m Member) bool { return sameURLs(m.PeerURLs, own) }) {
		return errors.New("the cluster does not list this member")
	}
	ec.InitialCluster = initialCluster(InitialMembers(members, ec.Name, own), ec.Name, own)
	return nil
}
