package heartbeat

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Event is OwnSample, Datagram, Members, Acknowledge or Found.
type Event interface{ isEvent() }

// OwnSample holds all claims of this node's Recorder. It must be sent every SampleEvery; the detector also uses it to
// notice its own pauses.
type OwnSample struct{ Claims []Claim }

// Datagram is a correctly signed message that arrived on a socket of Network.
type Datagram struct {
	Network Network
	Message Message
}

// Members lists all members. Messages from other senders are foreign.
type Members struct{ Names []string }

// Acknowledge clears an alarm. If the guest runs twice after that, a new alarm is raised.
type Acknowledge struct{ ID string }

// Found says that this node found a running QEMU of a guest that belongs to Owner, and is killing it. That raises an
// alarm by itself, because the process dies before enough samples see it, and no claim covers its earlier activity.
type Found struct {
	VMID  model.VMID
	Owner string
	// Epoch is this node's epoch (a counter that rises each time the node is fenced). Since is when the process was
	// started, on this node's clock.
	Epoch uint64
	Since time.Duration
}

func (OwnSample) isEvent()   {}
func (Datagram) isEvent()    {}
func (Members) isEvent()     {}
func (Acknowledge) isEvent() {}
func (Found) isEvent()       {}

// Counters count datagrams by outcome, and related events. They only increase.
type Counters struct {
	// Accepted counts the datagrams that were used.
	Accepted uint64
	// Foreign counts those that were correctly signed, but meant for another node or network, or sent by a non-member.
	Foreign uint64
	// Stale counts those that were no newer than the sender's last on that network: reordered, duplicated or replayed.
	Stale uint64
	// Unconfirmed counts those from a boot that is not yet proven to be current, such as the first ones of each boot.
	Unconfirmed uint64
	// Boots counts the confirmed new boots of peers.
	Boots uint64
	// ClockBreaks counts the times that this node's or a peer's clock stopped or jumped.
	ClockBreaks uint64
	// Alarms counts the alarms raised.
	Alarms uint64
}

// SinceHeard is the time since a member's last message, counting only while this node was listening.
type SinceHeard struct {
	// Any is the time for either network. Networks has it per Network.
	Any      time.Duration
	Networks [2]time.Duration
	// Ever is false if no message has arrived yet. The times then count from when this node began to listen.
	Ever bool
}

// Detector finds guests that run on two nodes at once. It is not safe for concurrent use. It compares claims: each
// node's statements that it ran a guest during some period.
type Detector struct {
	self, boot string
	startedAt  time.Duration // earlier activity is not compared
	sampled    time.Duration // time of the last OwnSample
	awakeSince time.Duration // start of the current period without a pause longer than MaxGap
	pruned     time.Duration
	peers      map[string]*peer
	guests     map[model.VMID][]*run
	alarms     map[pair]*Alarm
	acked      map[pair]time.Duration // the operator has acknowledged everything up to this time
	suspicions map[pair]suspicion
	counters   Counters
}

// peer is another member.
type peer struct {
	boot        string // "" until one is confirmed
	seq         [networks]uint64
	lastHeard   [networks]time.Duration
	everHeard   bool
	claimsSeq   uint64        // the last heartbeat whose claims were processed
	echo        Echo          // the echo to send to it
	echoed      time.Duration // send time of the newest message of this node that it has echoed
	sent        time.Duration // send time of its newest message, on its clock
	compareFrom time.Duration // local time before which its claims are not compared, because a clock may have stopped
	offset      offset
	// resumedAt is the local time at which its messages resumed after a gap. Its clock may have stopped meanwhile, so
	// synced is false and its claims are not compared until it echoes a message sent since then.
	resumedAt time.Duration
	synced    bool
}

// last returns when its last message arrived on any network.
func (p *peer) last() time.Duration { return max(p.lastHeard[Management], p.lastHeard[Cluster]) }

// suspicion is an overlap of two runs, sorted by node name, that has been certain since the time at but has not raised
// an alarm yet; see ConfirmDelay.
type suspicion struct {
	at   time.Duration
	x, y *run
}

// run is one period in which a node ran a guest: a claim and the node that made it.
type run struct {
	Claim
	node string
}

// NewDetector returns a detector without members. boot is this node's boot ID, and alarms are those that were
// unacknowledged when the agent last stopped.
func NewDetector(now time.Duration, self, boot string, alarms []Alarm) *Detector {
	d := &Detector{
		self: self, boot: boot, startedAt: now, sampled: now, awakeSince: now, pruned: now,
		peers: map[string]*peer{}, guests: map[model.VMID][]*run{}, alarms: map[pair]*Alarm{},
		acked:      map[pair]time.Duration{},
		suspicions: map[pair]suspicion{},
	}
	for _, a := range alarms {
		a.Raised, a.Last = min(a.Raised, now), min(a.Last, now) // another boot's clock may have been ahead
		d.alarms[a.pair()] = &a
	}
	return d
}

// Step applies an event and returns new alarms, which only OwnSample and Found raise. An overlap that continues under
// an unacknowledged alarm only updates that alarm's evidence. now must never decrease.
func (d *Detector) Step(now time.Duration, ev Event) []Alarm {
	switch ev := ev.(type) {
	case OwnSample:
		return d.sample(now, ev.Claims)
	case Datagram:
		d.receive(now, ev.Network, ev.Message)
	case Members:
		d.setMembers(now, ev.Names)
	case Found:
		return d.strayProcessAlarm(now, ev)
	case Acknowledge:
		for p, a := range d.alarms {
			if a.ID == ev.ID {
				delete(d.alarms, p)
				d.acked[p] = now
			}
		}
	}
	return nil
}

// Alarms returns the unacknowledged alarms, sorted by ID.
func (d *Detector) Alarms() []Alarm {
	all := make([]Alarm, 0, len(d.alarms))
	for _, a := range d.alarms {
		all = append(all, *a)
	}
	slices.SortFunc(all, func(a, b Alarm) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// Counters returns the current counters.
func (d *Detector) Counters() Counters { return d.counters }

// Echo returns the echo for the next message to a member.
func (d *Detector) Echo(to string) Echo {
	if p := d.peers[to]; p != nil {
		return p.echo
	}
	return Echo{}
}

// SinceHeard returns the time since a member's last message; ok is false for this node and for non-members. Time during
// which this node was paused does not count.
func (d *Detector) SinceHeard(now time.Duration, node string) (s SinceHeard, ok bool) {
	p := d.peers[node]
	if p == nil {
		return SinceHeard{}, false
	}
	now = min(now, d.sampled+MaxGap)
	since := func(heard time.Duration) time.Duration { return max(0, now-max(heard, d.awakeSince)) }
	for n := range p.lastHeard {
		s.Networks[n] = since(p.lastHeard[n])
	}
	s.Any, s.Ever = min(s.Networks[Management], s.Networks[Cluster]), p.everHeard
	return s, true
}

func (d *Detector) setMembers(now time.Duration, names []string) {
	wanted := make(map[string]bool, len(names))
	for _, name := range names {
		if name == d.self {
			continue
		}
		wanted[name] = true
		if d.peers[name] == nil {
			d.peers[name] = &peer{offset: newOffset(now), lastHeard: [networks]time.Duration{now, now}}
		}
	}
	for name := range d.peers {
		if !wanted[name] {
			delete(d.peers, name)
			d.forget(name)
		}
	}
}

func (d *Detector) sample(now time.Duration, own []Claim) []Alarm {
	if now-d.sampled > MaxGap {
		d.awakeSince = now
	}
	d.sampled = now
	if now-d.pruned > window {
		d.prune(now)
	}
	d.addClaims(now, d.self, own)
	return d.confirm(now)
}

func (d *Detector) receive(now time.Duration, network Network, m Message) {
	p := d.peers[m.From]
	if p == nil || m.To != d.self || m.Network != network {
		d.counters.Foreign++
		return
	}
	p.updateEcho(now, m)
	echoesThisBoot := m.Echo.Boot == d.boot && m.Echo.Sent <= now
	switch {
	case m.Boot != p.boot && (!echoesThisBoot || m.Echo.Sent < d.startedAt || m.Echo.Sent <= p.echoed):
		d.counters.Unconfirmed++
		return
	case m.Boot != p.boot:
		d.counters.Boots++
		d.forget(m.From)
		*p = peer{
			boot: m.Boot, offset: newOffset(now), lastHeard: p.lastHeard,
			echo: Echo{Boot: m.Boot, Sent: m.Sent, Arrived: now},
		}
	case m.Seq <= p.seq[network]:
		d.counters.Stale++
		return
	}
	d.counters.Accepted++
	if now-p.last() > MaxGap || !p.everHeard {
		p.resumedAt, p.synced = now, false
	}
	p.seq[network], p.lastHeard[network], p.everHeard = m.Seq, now, true
	p.sent = max(p.sent, m.Sent)
	if echoesThisBoot {
		p.echoed = max(p.echoed, m.Echo.Sent)
		if !p.synced && m.Echo.Sent >= p.resumedAt {
			p.synced = true
			if !p.offset.resume(now) {
				p.compareFrom = now
			}
		}
	}
	if p.synced {
		d.boundOffset(now, p, m, echoesThisBoot)
	}
	if m.Seq == p.claimsSeq {
		return // the same heartbeat has already arrived over the other network
	}
	p.claimsSeq = m.Seq
	d.addClaims(now, m.From, m.Claims)
}

// updateEcho records the sender's newest message, to be echoed back like an NTP originate timestamp. It switches to
// another boot only after two heartbeats without a message from the current one, so that replays of an old boot cannot
// interfere.
func (p *peer) updateEcho(now time.Duration, m Message) {
	if m.Boot == p.echo.Boot && m.Sent > p.echo.Sent || m.Boot != p.echo.Boot && now-p.echo.Arrived > 2*Interval ||
		p.echo.Boot == "" {
		p.echo = Echo{Boot: m.Boot, Sent: m.Sent, Arrived: now}
	}
}

// boundOffset narrows the bounds on the sender's clock offset.
func (d *Detector) boundOffset(now time.Duration, p *peer, m Message, echoesThisBoot bool) {
	b := bounds{lo: math.MinInt64, hi: now - m.Sent}
	if echoesThisBoot && now-m.Echo.Sent <= 2*window {
		b.lo = m.Echo.Sent - m.Echo.Arrived
	}
	if !p.offset.add(now, b) {
		d.counters.ClockBreaks++
		p.compareFrom = now
	}
}

// forget drops a node's claims.
func (d *Detector) forget(node string) {
	for id, runs := range d.guests {
		d.setRuns(id, slices.DeleteFunc(runs, func(r *run) bool { return r.node == node }))
	}
}

func (d *Detector) setRuns(id model.VMID, runs []*run) {
	if len(runs) == 0 {
		delete(d.guests, id)
		return
	}
	d.guests[id] = runs
}

// prune drops the runs that are too old to overlap with any future claim.
func (d *Detector) prune(now time.Duration) {
	d.pruned = now
	for id, runs := range d.guests {
		d.setRuns(id, slices.DeleteFunc(runs, func(r *run) bool {
			latest := now
			if p := d.peers[r.node]; p != nil {
				latest = p.sent
			}
			return r.Until < latest-retention
		}))
	}
	for p, at := range d.acked {
		if at < now-horizon {
			delete(d.acked, p)
		}
	}
}

// addClaims adds a node's claims or extends known runs, and compares each with other nodes' runs of that guest.
func (d *Detector) addClaims(now time.Duration, node string, claims []Claim) {
	for _, c := range claims {
		runs := d.guests[c.VMID]
		i := slices.IndexFunc(runs, func(r *run) bool { return r.node == node && r.same(c) })
		if i < 0 {
			i = len(runs)
			runs = append(runs, &run{Claim: c, node: node})
			d.guests[c.VMID] = runs
		}
		r := runs[i]
		r.Until, r.Ended = max(r.Until, c.Until), r.Ended || c.Ended
		for _, other := range runs {
			if other.node != node {
				d.compare(now, r, other)
			}
		}
	}
}

// clock returns the bounds on a node's clock offset, including drift; ok is false while there are none.
func (d *Detector) clock(node string) (b bounds, ok bool) {
	if node == d.self {
		return bounds{}, true
	}
	p := d.peers[node]
	if p == nil || !p.synced || !p.offset.get().known() {
		return bounds{}, false
	}
	b = p.offset.get()
	return bounds{lo: b.lo - maxDrift, hi: b.hi + maxDrift}, true
}

// since returns a run's start on its node's clock, clamped to horizon so that the drift stays within maxDrift.
func (d *Detector) since(r *run) time.Duration {
	p := d.peers[r.node]
	if p == nil {
		return r.Since
	}
	return max(r.Since, p.sent-horizon)
}

// compareFrom returns the local time before which the runs of two nodes are not compared.
func (d *Detector) compareFrom(key pair) time.Duration {
	floor := max(d.startedAt, d.acked[key])
	for _, node := range []string{key.a, key.b} {
		if p := d.peers[node]; p != nil {
			floor = max(floor, p.compareFrom)
		}
	}
	return floor
}

// compare records a suspicion if two runs of a guest certainly overlapped after the last acknowledgement.
func (d *Detector) compare(now time.Duration, x, y *run) {
	if x.node > y.node {
		x, y = y, x
	}
	a, ok := d.checkOverlap(x, y)
	key := pairOf(x.VMID, x.node, y.node)
	switch old, pending := d.suspicions[key]; {
	case !ok:
	case d.alarms[key] != nil:
		d.alarms[key].renew(now, a)
	case pending:
		d.suspicions[key] = suspicion{at: old.at, x: x, y: y}
	default:
		d.suspicions[key] = suspicion{at: now, x: x, y: y}
	}
}

// checkOverlap returns an alarm if two runs of a guest, sorted by node name, certainly overlapped.
func (d *Detector) checkOverlap(x, y *run) (Alarm, bool) {
	bx, okx := d.clock(x.node)
	by, oky := d.clock(y.node)
	if !okx || !oky {
		return Alarm{}, false
	}
	overlap := d.overlap(x, y, bx, by, d.compareFrom(pairOf(x.VMID, x.node, y.node)))
	if overlap <= Tolerance {
		return Alarm{}, false
	}
	a := Alarm{VMID: x.VMID, Runs: [2]Run{d.evidence(x, bx), d.evidence(y, by)}, Overlap: overlap}
	a.Last = min(a.Runs[0].Until, a.Runs[1].Until)
	return a, true
}

// confirm raises alarms for the suspicions that are old enough and still hold.
func (d *Detector) confirm(now time.Duration) []Alarm {
	var raised []Alarm
	for key, s := range d.suspicions {
		if now-s.at < ConfirmDelay {
			continue
		}
		delete(d.suspicions, key)
		a, ok := d.checkOverlap(s.x, s.y)
		if !ok {
			continue
		}
		a.ID = alarmID(now, key)
		a.Raised = now
		a.describe(now)
		d.alarms[key] = &a
		d.counters.Alarms++
		raised = append(raised, a)
	}
	slices.SortFunc(raised, func(a, b Alarm) int { return cmp.Compare(a.ID, b.ID) })
	return raised
}

// strayProcessAlarm raises an alarm for a stray process, unless there is one for that guest and the two nodes.
func (d *Detector) strayProcessAlarm(now time.Duration, f Found) []Alarm {
	key := pairOf(f.VMID, d.self, f.Owner)
	if d.alarms[key] != nil {
		return nil
	}
	own := Run{Node: d.self, Boot: d.boot, Epoch: f.Epoch, Since: f.Since, Until: now, Ended: true}
	owner := Run{Node: f.Owner}
	if p := d.peers[f.Owner]; p != nil {
		owner.Boot = p.boot
	}
	a := Alarm{
		ID: alarmID(now, key), VMID: f.VMID, Runs: [2]Run{own, owner}, Raised: now, Last: now, Found: true,
		Evidence: fmt.Sprintf(
			"%s found an unfrozen process of the guest %v after that process started and is killing it; epoch %d",
			d.self, round(now-f.Since), f.Epoch),
	}
	d.alarms[key] = &a
	d.counters.Alarms++
	return []Alarm{a}
}

func alarmID(now time.Duration, key pair) string {
	return fmt.Sprintf("%d-%s-%s-%d", key.vmid, key.a, key.b, now.Milliseconds())
}

// renew updates the alarm with later evidence.
func (a *Alarm) renew(now time.Duration, later Alarm) {
	if later.Last <= a.Last {
		return
	}
	a.Runs, a.Last, a.Found = later.Runs, later.Last, false
	a.Overlap = max(a.Overlap, later.Overlap)
	a.describe(now)
}

// overlap returns the time for which x and y certainly both ran. That is a concave function of the two clock offsets,
// so its minimum is at a corner of their bounds.
func (d *Detector) overlap(x, y *run, bx, by bounds, floor time.Duration) time.Duration {
	least := time.Duration(math.MaxInt64)
	for _, ox := range []time.Duration{bx.lo, bx.hi} {
		for _, oy := range []time.Duration{by.lo, by.hi} {
			begin := max(d.since(x)+ox, d.since(y)+oy, floor)
			least = min(least, min(x.Until+ox, y.Until+oy)-begin)
		}
	}
	return least
}

func (d *Detector) evidence(r *run, b bounds) Run {
	e := Run{
		Node: r.node, Boot: d.boot, Epoch: r.Epoch, Revision: r.Revision,
		Since: d.since(r) + b.hi, Until: r.Until + b.lo, Clock: (b.hi - b.lo) / 2, Ended: r.Ended,
	}
	if p := d.peers[r.node]; p != nil {
		e.Boot = p.boot
	}
	return e
}
