package fencing

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/doctor"
	corefence "sauh.dev/sauh/internal/core/fence"
	coreheartbeat "sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// HeartbeatsDeps are the dependencies of [Heartbeats].
type HeartbeatsDeps struct {
	Node          string
	Locks         *guest.Locks
	Log           *slog.Logger
	Cache         *storecache.Cache
	Roster        state.Roster
	Processes     *guest.Table
	Lease         guest.Lease
	Timeout       time.Duration // of the status queries to QEMU: QueryTimeout, except in tests
	TakeoverDelay time.Duration // how long after a node's last lease renewal its guests may be recovered
}

// Heartbeats announces this node's running guests to the other members and receives their heartbeats, to detect guests
// that run twice and unresponsive nodes. It is a heartbeat.Source.
type Heartbeats struct {
	HeartbeatsDeps

	sender   atomic.Pointer[heartbeat.Service] // nil until it runs
	startErr atomic.Pointer[string]            // why the service could not start, or nil
	wg       sync.WaitGroup

	mu        sync.Mutex
	skipUntil map[model.VMID]time.Time // guests whose QEMU timed out, and when to query them again; guarded by mu
	// blocklisted has the other nodes that are fenced only by the Ceph blocklist; guarded by mu.
	blocklisted map[string]blocklisting
}

// NewHeartbeats returns a new [Heartbeats]. It starts nothing.
func NewHeartbeats(d HeartbeatsDeps) *Heartbeats {
	return &Heartbeats{HeartbeatsDeps: d, skipUntil: map[model.VMID]time.Time{}}
}

const (
	// QueryTimeout bounds the status queries to QEMU, which run four times a second. A guest that does not respond is
	// omitted.
	QueryTimeout = 100 * time.Millisecond
	// queryBackoff is how long an unresponsive QEMU is not queried.
	queryBackoff = 5 * time.Second
	// startRetryInterval is the delay after a failed start, such as a port in use or an unreadable file.
	startRetryInterval = 5 * time.Second
)

// Start sends and receives heartbeats until ctx is done. The node works without them, so a failure is retried in the
// background and reported by Problems.
func (b *Heartbeats) Start(ctx context.Context, boot, dir string, addresses []netip.Addr) {
	cfg := heartbeat.Config{
		Node: b.Node, Boot: boot, StateDir: dir, Source: b, Log: b.Log.With("part", "heartbeat"),
		OnAlarm: func(a heartbeat.Alarm) {
			b.Log.Error("GUEST IS RUNNING ON TWO NODES", "vmid", a.VMID, "alarm", a.String())
		},
	}
	if len(addresses) > 0 {
		cfg.Addrs = [2]netip.Addr{addresses[len(addresses)-1], addresses[0]} // management first
	}
	if b.tryStart(ctx, cfg) {
		return
	}
	b.wg.Go(func() {
		for wait.Sleep(ctx, startRetryInterval) {
			if b.tryStart(ctx, cfg) {
				return
			}
		}
	})
}

// tryStart starts the heartbeats and reports success. Each distinct error is logged once.
func (b *Heartbeats) tryStart(ctx context.Context, cfg heartbeat.Config) bool {
	s, err := heartbeat.Start(ctx, cfg)
	if err != nil {
		why := err.Error()
		if old := b.startErr.Swap(&why); old == nil || *old != why {
			b.Log.Error(
				"cannot start heartbeats: this node cannot detect duplicate guest instances or fence other nodes",
				"err", err,
			)
		}
		return false
	}
	b.sender.Store(s)
	b.startErr.Store(nil)
	return true
}

// ReportStray raises an alarm for a stray QEMU: one that runs on this node although the node owner owns its guest. The
// caller kills it.
func (b *Heartbeats) ReportStray(id model.VMID, owner string, started time.Time) {
	b.Log.Error("A GUEST OWNED BY ANOTHER NODE WAS RUNNING ON THIS NODE", "vmid", id, "owner", owner, "started",
		started)
	s := b.sender.Load()
	if s == nil {
		return // Problems reports that heartbeats are not running, and the stray process was logged above
	}
	since := max(sys.BootTime()-time.Since(started), 0)
	s.ReportStray(coreheartbeat.Found{VMID: id, Owner: owner, Epoch: b.Epoch(), Since: since})
}

// Problems lists the online nodes from which no heartbeat has arrived. This node cannot be sure that they have failed,
// so it never triggers their fence devices.
func (b *Heartbeats) Problems(online func(node string) bool) []doctor.Issue {
	if why := b.startErr.Load(); why != nil {
		text := "heartbeats are not running on " + b.Node + ": " + *why +
			"; the node cannot detect duplicate guest instances or fence other nodes"
		return []doctor.Issue{{Code: doctor.HeartbeatsOff, Text: text}}
	}
	var out []doctor.Issue
	for _, n := range b.Roster.Nodes() {
		if _, ok := b.LastSeen(n.Name); n.Name != b.Node && !ok && online(n.Name) {
			text := fmt.Sprintf(
				"%s receives no heartbeats from %s and would not fence it; allow UDP port %d between the nodes",
				b.Node, n.Name, heartbeat.DefaultPort,
			)
			out = append(out, doctor.Issue{Code: doctor.HeartbeatsMissing, Text: text})
		}
	}
	return out
}

// Wait waits for all goroutines, which exit when the context of Start is done.
func (b *Heartbeats) Wait() {
	b.wg.Wait()
	if s := b.sender.Load(); s != nil {
		s.Wait()
	}
}

// OnlyClusterNetwork reports whether heartbeats arrive, but none has arrived in the management network for limit.
func (b *Heartbeats) OnlyClusterNetwork(limit time.Duration) (only bool) {
	s := b.sender.Load()
	if s == nil {
		return false
	}
	for _, n := range b.Roster.Nodes() {
		since, ok := s.HeartbeatAge(n.Name)
		if ok && since.Networks[0] < limit { // index 0 is the management network, as in Members
			return false
		}
		only = only || ok && since.Any < limit/2
	}
	return only
}

// LastSeen returns a node's last heartbeat on any network.
func (b *Heartbeats) LastSeen(node string) (corefence.Sign, bool) {
	s := b.sender.Load()
	if s == nil {
		return corefence.Sign{}, false
	}
	since, ok := s.HeartbeatAge(node)
	return corefence.Sign{Kind: corefence.Heartbeat, At: sys.BootTime() - since.Any}, ok && since.Ever
}

// alarms returns this node's unacknowledged alarms.
func (b *Heartbeats) alarms() []api.HAAlarm {
	s := b.sender.Load()
	if s == nil {
		return nil
	}
	var out []api.HAAlarm
	for _, a := range s.Alarms() {
		sid := state.KindIn(b.Cache.Snapshot(), a.VMID).SID(a.VMID)
		out = append(out, api.HAAlarm{SID: sid, Unix: a.At.Unix(), Text: a.String()})
	}
	return out
}

// Running implements heartbeat.Source. It queries each QEMU's run state, and caches the result (see
// guest.RunStateCache). Guests that are frozen, incoming or slow to respond are omitted.
func (b *Heartbeats) Running(ctx context.Context) []heartbeat.Guest {
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	epoch, _ := b.Lease.Valid()
	snap := b.Cache.Snapshot()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var out []heartbeat.Guest
	announce := func(id model.VMID) {
		kv, isVM := snap.Get(model.VM.ConfigKey(b.Node, id))
		if !isVM {
			kv, _ = snap.Get(model.CT.ConfigKey(b.Node, id))
		}
		mu.Lock()
		defer mu.Unlock()
		out = append(out, heartbeat.Guest{VMID: id, Epoch: epoch, Revision: kv.CreateRevision})
	}
	now := sys.BootTime()
	mayOverlap := b.mayOverlap(snap, now)
	for id, p := range b.Processes.List() {
		awake, known := p.Awake()
		if p.Incoming.Load() || b.backingOff(id) || known && !awake || mayOverlap(id) {
			continue
		}
		if _, migrating := snap.Get(model.IntentPrefix + id.String()); known && !migrating && !b.Locks.IsHeld(id) &&
			p.RunState.Running(now) {
			announce(id)
			continue
		}
		wg.Go(func() {
			recordRunning := p.RunState.BeginQuery()
			s, err := p.Status(ctx)
			if err != nil {
				b.backOff(id)
			}
			if err == nil && s == guest.StatusRunning {
				recordRunning(now)
				announce(id)
			}
		})
	}
	wg.Wait()
	return out
}

func (b *Heartbeats) backOff(id model.VMID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.skipUntil[id] = time.Now().Add(queryBackoff)
}

func (b *Heartbeats) backingOff(id model.VMID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	until, ok := b.skipUntil[id]
	if ok && time.Now().After(until) {
		delete(b.skipUntil, id)
		return false
	}
	return ok
}

// Members implements heartbeat.Source.
func (b *Heartbeats) Members() []heartbeat.Member {
	var out []heartbeat.Member
	for _, n := range b.Roster.Nodes() {
		m := heartbeat.Member{Name: n.Name}
		m.Addrs[0], _ = netip.ParseAddr(n.Mgmt) // an invalid address is not used
		m.Addrs[1], _ = netip.ParseAddr(n.Cluster)
		out = append(out, m)
	}
	return out
}

// Epoch implements heartbeat.Source. It returns this node's epoch (a counter that rises each time the node is fenced).
func (b *Heartbeats) Epoch() uint64 {
	epoch, _ := b.Lease.Valid()
	return epoch
}

// heartbeatKeyID is the ID of the only key.
const heartbeatKeyID = 1

// Keys implements heartbeat.Source.
func (b *Heartbeats) Keys() []heartbeat.Key {
	secret := b.secret()
	if secret == nil {
		return nil
	}
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("sauh beacon"))
	return []heartbeat.Key{{ID: heartbeatKeyID, Secret: mac.Sum(nil)}}
}
