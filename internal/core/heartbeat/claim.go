package heartbeat

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// The protocol's timings. They must be the same on all nodes.
const (
	// Interval is the time between heartbeats.
	Interval = 500 * time.Millisecond
	// SampleEvery is how often a node checks which guests are running. It limits the precision of a run's end.
	SampleEvery = 250 * time.Millisecond
	// Tolerance is the longest overlap that raises no alarm, because an agent may need that long to notice that its
	// QEMU has stopped. A real overlap of 2 s must be detected despite 1 s of network delay, so Tolerance must be below
	// 2 s - 1 s - SampleEvery - maxDrift = 0.63 s.
	Tolerance = 500 * time.Millisecond
	// ConfirmDelay is how long an overlap must have been certain before it raises an alarm. A node that resumes after
	// its clock was stopped reads queued datagrams. The first ones look like a faster network, and only later ones
	// reveal the clock's jump.
	ConfirmDelay = time.Second
	// AnnounceEndedFor is how long an ended run is still announced: 40 heartbeats, which only a dead network loses
	// entirely.
	AnnounceEndedFor = 20 * time.Second
	// MaxGap is the longest interval between samples that is not treated as a pause in which anything may have
	// happened. It is eight samples long, and far shorter than the fastest recovery.
	MaxGap = 2 * time.Second

	// retention is how long a receiver keeps an ended run. In that time, a node with 2000 guests announces each of them
	// twice.
	retention = 2 * AnnounceEndedFor
	// horizon is how far back runs are compared: retention, plus the maximum age of the clock bounds.
	horizon = retention + 2*window
	// clockErrorPPM is how much faster or slower than true time a node's clock may run, as for the lease.
	clockErrorPPM = 1000
	// maxDrift is how far two clocks may drift apart within horizon.
	maxDrift = 2 * clockErrorPPM * (horizon / 1_000_000)
)

// drift returns how far two clocks may drift apart in the given time.
func drift(in time.Duration) time.Duration { return 2 * clockErrorPPM * (in / 1_000_000) }

// Network is one of a node's two networks.
type Network uint8

// The networks.
const (
	Management Network = iota
	Cluster
	networks
)

// String names the network.
func (n Network) String() string {
	if n == Management {
		return "management"
	}
	return "cluster"
}

// Guest is a guest that is running at the time of a sample.
type Guest struct {
	VMID model.VMID
	// Epoch is the node's epoch (a counter that rises each time the node is fenced) when the guest started, and
	// Revision the store revision that assigned the guest to the node. They are only evidence, and do not affect the
	// detection of an overlap.
	Epoch    uint64
	Revision int64
	// Since is when it started or last resumed, on the node's clock; 0 if unknown.
	Since time.Duration
}

// Claim states that a guest ran on a node without interruption at least from Since to Until.
type Claim struct {
	VMID     model.VMID
	Epoch    uint64
	Revision int64
	// Since and Until are on the claiming node's clock, in whole milliseconds. Until is the last sample that saw the
	// guest.
	Since, Until time.Duration
	// Ended means that the guest was no longer running at the next sample.
	Ended bool
}

// same reports whether two claims of one node are about one run.
func (c Claim) same(o Claim) bool {
	return c.VMID == o.VMID && c.Since == o.Since && c.Revision == o.Revision && c.Epoch == o.Epoch
}

// Echo tells a message's receiver which of its own messages arrived last. It gives the lower bound on the clock offset,
// and proves that the message is not a replay.
type Echo struct {
	// Boot and Sent are copied from that message; Boot is "" if none has arrived.
	Boot string
	Sent time.Duration
	// Arrived is its arrival time on the echoing node's clock.
	Arrived time.Duration
}

// Message is the content of one datagram.
type Message struct {
	Network  Network
	From, To string
	// Boot is the sender's boot ID, and Epoch the epoch of its lease.
	Boot  string
	Epoch uint64
	// Seq rises with each heartbeat of a boot, even across agent restarts.
	Seq uint64
	// Sent and Sampled are the times of the message and of the last sample, on the sender's clock.
	Sent, Sampled time.Duration
	Echo          Echo
	// Claims are a subset of the sender's claims: those that changed recently, and the others in rotation.
	Claims []Claim
}
