package ha

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// node is a member and the conclusions that one evaluation draws about it.
type node struct {
	Member
	sinceRenewal time.Duration // time since the last renewal, as of now
	sinceContact time.Duration // time since the last sign of life on any path, as of now
	shutdown     ShutdownKind  // the kind of graceful shutdown in progress, or ""
	disarm       Disarm
	// takeover means that its guests may be recovered elsewhere. covers restricts that to the listed guests, like
	// model.Live.Covers ("" means all), and why gives the reason. powerOff means that the node is proven to be off.
	takeover bool
	covers   string
	why      string
	powerOff bool
	method   string // the fence device that justifies the takeover, or "" for the lease
	// blocklisted are the guests whose storage has confirmed to this manager that the node is blocklisted.
	blocklisted []model.VMID
	// frozen is why its guests are not recovered but wait for its return (the HA state freeze), or "".
	frozen string
	// drainReason is why its guests must leave, and ineligibleReason why it accepts none. Each is "" if it does not
	// apply.
	drainReason, ineligibleReason string
	// quarantined means that it was unresponsive too often recently, and is a target only if there is no other.
	quarantined bool
	// assumedFenced means that it counts as fenced only for a forecast.
	assumedFenced bool
}

// assessNodes assesses all members.
func (d *decision) assessNodes() {
	d.nodes = make(map[string]*node, len(d.view.Members))
	d.names = make([]string, 0, len(d.view.Members))
	for _, m := range d.view.Members {
		d.nodes[m.Name] = d.assessNode(m)
		d.names = append(d.names, m.Name)
	}
}

func (d *decision) assessNode(m Member) *node {
	n := &node{Member: m}
	if m.Name != d.self {
		n.sinceRenewal, n.sinceContact = m.SinceRenewal+d.now-d.viewArrivedAt, m.SinceContact+d.now-d.viewArrivedAt
		if m.SinceContact == 0 {
			n.sinceContact = 0 // not reported by the agent
		}
	}
	if m.Mode.Shutdown != "" && m.Mode.BootID == m.Live.BootID {
		n.shutdown = m.Mode.Shutdown
	}
	if n.disarm = d.view.Mode.At(d.view.Unix); n.disarm == Armed {
		n.disarm = m.Request.DisarmAt(d.view.Unix)
	}
	d.assessFreeze(n)
	d.assessTakeover(n)
	d.assessAvailability(n)
	return n
}

// assessFreeze decides whether the node's guests wait for its return instead of being recovered. That requires a
// graceful shutdown, and a node that has either completed it or still responds.
func (d *decision) assessFreeze(n *node) {
	if n.shutdown == "" || n.Live.Fenced {
		return
	}
	switch {
	case !n.Live.CleanShutdown && (n.TakeoverAllowed || n.sinceRenewal >= d.p.Suspect):
		// The node stopped responding during its shutdown. Treat it like any other crashed node.
	case d.view.Policy.freezes(n.shutdown):
		n.frozen = fmt.Sprintf("%s is going down for %s; its guests wait for it to return", n.Name, n.shutdown)
		if n.Name != d.self && !n.Live.CleanShutdown {
			d.wakeIn(d.p.Suspect - n.sinceRenewal)
		}
	case n.Live.CleanShutdown && n.shutdown == NodeReboot && n.sinceRenewal < d.p.RebootTimeout:
		n.frozen = fmt.Sprintf("%s is rebooting; its guests wait up to %s for it to return", n.Name, d.p.RebootTimeout)
		d.wakeIn(d.p.RebootTimeout - n.sinceRenewal)
	}
}

// assessTakeover decides whether the node's guests may be taken over, by lease expiry or by a fence device's proof that
// the node can no longer write.
func (d *decision) assessTakeover(n *node) {
	if n.Name == d.self || n.LiveRevision == 0 || n.frozen != "" || n.disarm != Armed {
		return
	}
	var pr fenceProof
	pr, n.blocklisted = d.proof(n)
	n.powerOff = pr.method != "" && !pr.blocklist
	switch {
	case n.Live.Fenced:
		n.takeover, n.covers = true, n.Live.Covers
		if n.powerOff || d.leaseExpired(n) {
			n.covers = ""
		}
	case n.TakeoverAllowed:
		n.takeover, n.why = true, n.Why
	case pr.method != "":
		n.takeover, n.why, n.method = true, pr.describe(n.Name), pr.method
		if pr.blocklist {
			n.covers = model.CoversGuests(n.blocklisted)
		}
	}
}

// leaseExpired reports whether a fenced node's lease has expired. It relies on no renewal being later than the fencing.
func (d *decision) leaseExpired(n *node) bool {
	since := n.sinceRenewal // since the fenced record arrived
	if q := d.fenceProgress[n.Name]; q != nil && q.renewed {
		since = max(since, d.now-q.lastRenewal)
	}
	if since < d.p.TakeoverDelay {
		if n.Live.Covers != "" {
			d.wakeIn(d.p.TakeoverDelay - since)
		}
		return false
	}
	return true
}

// assessAvailability decides whether the node accepts guests, and whether its guests must leave.
func (d *decision) assessAvailability(n *node) {
	switch {
	case n.Request.Maintenance:
		n.drainReason = n.Name + " is in maintenance mode"
	case n.shutdown != "" && n.shutdown != AgentRestart && d.view.Policy.Shutdown == ShutdownMigrate:
		n.drainReason = fmt.Sprintf("%s is going down for %s", n.Name, n.shutdown)
	case n.Health.NetworkDown != "":
		n.drainReason = fmt.Sprintf("the link of guest network %s on %s is down", n.Health.NetworkDown, n.Name)
	}
	switch {
	case n.drainReason != "":
		n.ineligibleReason = n.drainReason
	case n.shutdown != "":
		n.ineligibleReason = fmt.Sprintf("%s is going down for %s", n.Name, n.shutdown)
	case n.disarm != Armed:
		n.ineligibleReason = "HA is disarmed on " + n.Name
	}
	n.quarantined = d.flaps(n)
}

// flaps reports whether the node has been unresponsive too often recently.
func (d *decision) flaps(n *node) bool {
	if d.view.Unix == 0 || d.p.FlapCount == 0 {
		return false
	}
	s := n.History.Outages
	if len(s) < d.p.FlapCount {
		return false
	}
	last, first := s[len(s)-1].Unix, s[len(s)-d.p.FlapCount].Unix
	left := last + int64(d.p.Quarantine/time.Second) - d.view.Unix
	if last-first > int64(d.p.FlapWindow/time.Second) || left <= 0 {
		return false
	}
	d.wakeIn(time.Duration(left) * time.Second)
	return true
}

// recordOutages adds each unresponsive node's outage to its history.
func (d *decision) recordOutages() {
	if d.view.Unix == 0 {
		return
	}
	unresponsive := 0
	for _, n := range d.nodes {
		if n.sinceRenewal >= d.p.Suspect && !n.Live.CleanShutdown && !n.Live.Fenced {
			unresponsive++
		}
	}
	if 2*unresponsive > len(d.names) {
		return // more likely, this node is the one that was isolated
	}
	for _, name := range d.names {
		n := d.nodes[name]
		known := func(s Outage) bool { return s.Revision == n.LiveRevision }
		if n.LiveRevision == 0 || n.Live.Fenced || n.Live.CleanShutdown || n.sinceRenewal < d.p.Suspect ||
			slices.ContainsFunc(n.History.Outages, known) {
			continue
		}
		h := append(slices.Clone(n.History.Outages), Outage{n.LiveRevision, d.view.Unix})
		d.out.add(WriteHistory{
			Node: name, Revision: n.HistoryRevision, History: History{h[max(0, len(h)-2*d.p.FlapCount):]},
			Reason: fmt.Sprintf("no lease renewal for %s", n.sinceRenewal.Round(100*time.Millisecond)),
		})
	}
}

// online reports whether the node is registered and responsive, and its guests may not be taken over.
func (n *node) online(p Params) bool {
	return n != nil && n.LiveRevision != 0 && !n.Live.Fenced && !n.Live.CleanShutdown && !n.takeover &&
		n.sinceRenewal < p.Suspect
}

// state returns the node's state for placement.
func (d *decision) state(n *node) place.NodeState {
	switch {
	case n.LiveRevision == 0 || n.Live.CleanShutdown:
		return place.Offline
	case n.assumedFenced:
		return place.Lost
	case n.Live.Fenced:
		return place.Fenced
	case n.takeover || n.TakeoverAllowed && n.Name != d.self || n.sinceRenewal >= d.p.Suspect:
		return place.Suspect
	case n.drainReason != "":
		return place.Maintenance
	default:
		return place.Online
	}
}
