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
)

// HeartbeatsDeps are the dependencies of [Heartbeats].
type HeartbeatsDeps struct {
	Node      string
	Locks     *guest.Locks
	Log       *slog.Logger
	Mirror    *storecache.Mirror
	Roster    state.Roster
	Processes *guest.Table
	Lease     guest.Lease
	Timeout   time.Duration // of the status queries to QEMU: QueryTimeout, except in tests
	TakeAfter time.Duration // how long a fenced node's lease can last
}

// Heartbeats tells the other members which guests run here and listens to them: for a guest that runs twice, and for how long each
// member has been silent. It is a heartbeat.Source.
type Heartbeats struct {
	HeartbeatsDeps

	sender atomic.Pointer[heartbeat.Beacon] // nil until it runs
	why    atomic.Pointer[string]           // why it does not run, nil if it does
	wg     sync.WaitGroup

	mu   sync.Mutex
	mute map[model.VMID]time.Time // those whose QEMU did not answer in time are not asked before; guarded by mu
	// blocklisted has the other nodes that are fenced by their storage alone; guarded by mu.
	blocklisted map[string]blocklisting
}

// NewHeartbeats returns a new [Heartbeats]. It starts nothing.
func NewHeartbeats(d HeartbeatsDeps) *Heartbeats {
	return &Heartbeats{HeartbeatsDeps: d, mute: map[model.VMID]time.Time{}}
}

const (
	// QueryTimeout bounds the questions to the guests' QEMUs, of which there are four a second: who does not answer is left out.
	QueryTimeout = 100 * time.Millisecond
	// lookRest is how long a QEMU that did not answer is left in peace.
	lookRest = 5 * time.Second
	// startAgain is how often it is tried to begin where that failed: a port that is in use or a file that cannot be read.
	startAgain = 5 * time.Second
)

// Start begins to send and to listen until ctx is done. Without beacons the node does everything else, so it goes on trying where it cannot, and
// says so among the problems.
func (b *Heartbeats) Start(ctx context.Context, boot, dir string, addresses []netip.Addr) {
	cfg := heartbeat.Config{Node: b.Node, Boot: boot, StateDir: dir, Source: b, Log: b.Log.With("part", "beacon"), OnAlarm: func(a heartbeat.Alarm) {
		b.Log.Error("GUEST IS RUNNING ON TWO NODES", "vmid", a.VMID, "alarm", a.String())
	}}
	if len(addresses) > 0 {
		cfg.Addrs = [2]netip.Addr{addresses[len(addresses)-1], addresses[0]} // management first
	}
	if b.begin(ctx, cfg) {
		return
	}
	b.wg.Go(func() {
		for ctx.Err() == nil {
			state.Sleep(ctx, startAgain)
			if ctx.Err() == nil && b.begin(ctx, cfg) {
				return
			}
		}
	})
}

// begin reports whether the beacons run now; why not is logged once.
func (b *Heartbeats) begin(ctx context.Context, cfg heartbeat.Config) bool {
	s, err := heartbeat.Start(ctx, cfg)
	if err != nil {
		why := err.Error()
		if old := b.why.Swap(&why); old == nil || *old != why {
			b.Log.Error("cannot start heartbeats: this node cannot detect duplicate guest instances or fence other nodes", "err", err)
		}
		return false
	}
	b.sender.Store(s)
	b.why.Store(nil)
	return true
}

// ReportStray raises the alarm about a QEMU that runs a guest of owner's here; the caller ends it.
func (b *Heartbeats) ReportStray(id model.VMID, owner string, started time.Time) {
	b.Log.Error("A GUEST OWNED BY ANOTHER NODE WAS RUNNING ON THIS NODE", "vmid", id, "owner", owner, "started", started)
	s := b.sender.Load()
	if s == nil {
		return // which is among the problems, and this is in the log
	}
	since := max(sys.BootTime()-time.Since(started), 0)
	s.Found(coreheartbeat.Found{VMID: id, Owner: owner, Epoch: b.Epoch(), Since: since})
}

// Problems say of whom this node hears no beacons: of those the silence is not certain, so this node does not shoot them.
func (b *Heartbeats) Problems(online func(node string) bool) []doctor.Complaint {
	if why := b.why.Load(); why != nil {
		text := "heartbeats are not running on " + b.Node + ": " + *why + "; the node cannot detect duplicate guest instances or fence other nodes"
		return []doctor.Complaint{{Code: doctor.BeaconsOff, Text: text}}
	}
	var out []doctor.Complaint
	for _, n := range b.Roster.Nodes() {
		if _, ok := b.LastSeen(n.Name); n.Name != b.Node && !ok && online(n.Name) {
			text := fmt.Sprintf("%s receives no heartbeats from %s and would not fence it; allow UDP port %d between the nodes", b.Node, n.Name, heartbeat.DefaultPort)
			out = append(out, doctor.Complaint{Code: doctor.BeaconsUnheard, Text: text})
		}
	}
	return out
}

// Wait returns when nothing of it runs any more, which takes start's context to be done.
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
		silence, ok := s.Heard(n.Name)
		if ok && silence.Networks[0] < limit { // as in Members
			return false
		}
		only = only || ok && silence.Any < limit/2
	}
	return only
}

// LastSeen is when the last beacon of a node arrived, on any network.
func (b *Heartbeats) LastSeen(node string) (corefence.Sign, bool) {
	s := b.sender.Load()
	if s == nil {
		return corefence.Sign{}, false
	}
	silence, ok := s.Heard(node)
	return corefence.Sign{Kind: corefence.Beacon, At: sys.BootTime() - silence.Any}, ok && silence.Ever
}

// alarms are those that nobody acknowledged on this node.
func (b *Heartbeats) alarms() []api.HAAlarm {
	s := b.sender.Load()
	if s == nil {
		return nil
	}
	var out []api.HAAlarm
	for _, a := range s.Alarms() {
		sid := state.KindIn(b.Mirror.Snapshot(), a.VMID).SID(a.VMID)
		out = append(out, api.HAAlarm{SID: sid, Unix: a.At.Unix(), Text: a.String()})
	}
	return out
}

// Running implements heartbeat.Source: each QEMU says itself whether it runs its guest, and its word counts for a while (see guest.RunStateCache). One that
// is frozen, waits for a migration or does not answer at once is left out.
func (b *Heartbeats) Running(ctx context.Context) []heartbeat.Guest {
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	epoch, _ := b.Lease.Valid()
	snap := b.Mirror.Snapshot()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var out []heartbeat.Guest
	claim := func(id model.VMID) {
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
		if p.Incoming.Load() || b.resting(id) || known && !awake || mayOverlap(id) {
			continue
		}
		if _, moves := snap.Get(model.IntentPrefix + id.String()); known && !moves && !b.Locks.IsHeld(id) && p.RunState.Running(now) {
			claim(id)
			continue
		}
		wg.Go(func() {
			heard := p.RunState.BeginQuery()
			s, err := p.Status(ctx)
			if err != nil {
				b.rest(id)
			}
			if err == nil && s == guest.StatusRunning {
				heard(now)
				claim(id)
			}
		})
	}
	wg.Wait()
	return out
}

func (b *Heartbeats) rest(id model.VMID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mute[id] = time.Now().Add(lookRest)
}

func (b *Heartbeats) resting(id model.VMID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	until, ok := b.mute[id]
	if ok && time.Now().After(until) {
		delete(b.mute, id)
		return false
	}
	return ok
}

// Members implements heartbeat.Source.
func (b *Heartbeats) Members() []heartbeat.Member {
	var out []heartbeat.Member
	for _, n := range b.Roster.Nodes() {
		m := heartbeat.Member{Name: n.Name}
		m.Addrs[0], _ = netip.ParseAddr(n.Mgmt) // one that is none is not used
		m.Addrs[1], _ = netip.ParseAddr(n.Cluster)
		out = append(out, m)
	}
	return out
}

// Epoch implements heartbeat.Source.
func (b *Heartbeats) Epoch() uint64 {
	epoch, _ := b.Lease.Valid()
	return epoch
}

// beaconKeyID is the number of the only key that there is.
const beaconKeyID = 1

// Keys implements heartbeat.Source.
func (b *Heartbeats) Keys() []heartbeat.Key {
	secret := b.secret()
	if secret == nil {
		return nil
	}
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("sauh beacon"))
	return []heartbeat.Key{{ID: beaconKeyID, Secret: mac.Sum(nil)}}
}
