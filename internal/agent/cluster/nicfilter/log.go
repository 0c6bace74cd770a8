package nicfilter

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// logCapacity is the number of entries that a node keeps.
const logCapacity = 10000

// LogDeps are the dependencies of [PacketLog].
type LogDeps struct {
	Log   *slog.Logger
	Cache *storecache.Cache
	// Read is network.ReadPacketLog.
	Read func(ctx context.Context, logged func(firewall.LoggedPacket)) error
}

// PacketLog keeps the most recent packets that this node's rules logged, in memory.
type PacketLog struct {
	LogDeps

	mu      sync.Mutex
	entries []firewall.LogEntry // a ring, once it is full
	oldest  int
	failure error
}

// NewPacketLog returns a new [PacketLog]. It starts nothing.
func NewPacketLog(d LogDeps) *PacketLog { return &PacketLog{LogDeps: d} }

// Run collects packets from the time the cluster's firewall is enabled until ctx is done.
func (l *PacketLog) Run(ctx context.Context) {
	follow(ctx, l.Cache, storecache.Prefixes(state.ClusterFirewallKey), func() {
		if cluster, _ := clusterFirewall(l.Cache.Snapshot()); cluster.Options["enable"] != "1" {
			return
		}
		before := l.setFailure(nil)
		err := l.Read(ctx, l.add)
		_ = l.setFailure(err)
		if before == nil && ctx.Err() == nil {
			l.Log.Warn("cannot read the firewall log", "err", err)
		}
		wait.Sleep(ctx, repairInterval)
	})
}

func (l *PacketLog) setFailure(err error) (before error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	before, l.failure = l.failure, err
	return before
}

func (l *PacketLog) add(p firewall.LoggedPacket) {
	e, ok := p.Entry(time.Now())
	if !ok {
		return
	}
	e.Incarnation = l.incarnation(e.VMID)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.entries) < logCapacity {
		l.entries = append(l.entries, e)
		return
	}
	l.entries[l.oldest], l.oldest = e, (l.oldest+1)%logCapacity
}

// Packets implements api.FirewallLog.
func (l *PacketLog) Packets(id model.VMID) ([]firewall.LogEntry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failure != nil {
		return nil, model.Errorf(model.ErrUnavailable,
			"cannot read the firewall log: %v; run `journalctl -k -g sauh` on the node instead", l.failure)
	}
	entries, now := firewall.EntriesOf(slices.Concat(l.entries[l.oldest:], l.entries[:l.oldest]), id), l.incarnation(id)
	return slices.DeleteFunc(entries, func(e firewall.LogEntry) bool { return id != 0 && e.Incarnation != now }), nil
}

// incarnation returns the revision at which a guest's ID was reserved, which distinguishes the guest from earlier ones
// with that ID.
func (l *PacketLog) incarnation(id model.VMID) int64 {
	kv, _ := l.Cache.Snapshot().Get(model.VMIDPrefix + id.String())
	return kv.CreateRevision
}
