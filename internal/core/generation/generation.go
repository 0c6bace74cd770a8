// Package generation orders the incarnations of a cluster, and decides when a shared storage may be used.
//
// `sauh cluster recover` and `restore` start a new generation with a store of its own. Nodes of an earlier generation
// can still form a quorum among themselves, so leases do not exclude them. Instead, each generation writes a marker
// file to each shared storage, and nodes that read a newer generation's marker stop their guests.
//
// Invariant: a generation starts a guest on a storage only if its marker is the newest there, and has been there long
// enough for every earlier generation to have stopped its guests. The argument is in agent/admin/recovery/DESIGN.md.
// Start reading with [Timing.Judge].
package generation

import (
	"cmp"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// Key is the store key of the cluster's [Generation]. A cluster that was never recovered or restored has none.
const Key = "generation"

// Generation is one incarnation of a cluster. The zero value is the cluster as it was created.
type Generation struct {
	// Number is the start time in Unix seconds, raised if necessary above every generation that the node knew. It is
	// not a counter, because the restore of an old backup would then rank below a generation that it cannot see yet.
	Number int64 `json:"number"`
	// Started is the start in Unix seconds by the clock of Node. It is only shown, never compared.
	Started int64 `json:"started,omitempty"`
	// Node started the generation.
	Node string `json:"node"`
	// Survivors are the other nodes that responded when the generation started, and had no newer configuration. They
	// keep their guests.
	Survivors []string `json:"survivors,omitempty"`
}

// After reports whether g supersedes other. Two different generations never rank the same.
func (g Generation) After(other Generation) bool {
	return cmp.Or(cmp.Compare(g.Number, other.Number), cmp.Compare(g.Node, other.Node)) > 0
}

// epochsPerSecond exceeds the average growth per second of the store's revision, from which a node's first epoch is
// derived. An epoch is a per-node counter that rises each time the node is fenced.
const epochsPerSecond = 1000

// FirstEpoch is above every epoch that a node of an earlier generation can have reached.
func (g Generation) FirstEpoch() uint64 { return uint64(max(g.Number, 0)) * epochsPerSecond }

// Next returns the generation that node starts at the time unix. It supersedes newest, and its first epoch is above
// epoch, however wrong the clock is.
func Next(node string, unix int64, newest Generation, epoch uint64) Generation {
	return Generation{Node: node, Number: max(unix, newest.Number+1, int64(epoch/epochsPerSecond)+1)}
}

// Marker is a generation's claim on a shared storage. Each generation has a marker of its own, so a slow writer cannot
// overwrite a newer claim. It is distinct from a node's fence marker; see [MayResume].
type Marker struct {
	Generation
	// Settled means that the marker has been on the storage for Timing.Settle, so earlier generations have stopped
	// their guests.
	Settled bool `json:"settled,omitempty"`
}

// Timing is the same on all nodes, because it follows from the lease profile.
type Timing struct {
	// Poll is the interval at which a node reads the markers of the storages that its guests use.
	Poll time.Duration
	// Settle is how long a new marker must exist before its generation starts guests on the storage: one Poll for a
	// node to read it, and two more for a slow storage, for stopping the guests and for their last writes.
	Settle time.Duration
}

// TimingOf returns the timing for a lease profile.
func TimingOf(p lease.Params) Timing { return Timing{Poll: p.Lease / 2, Settle: 3 * p.Lease / 2} }

// Step is what a node must do about a storage.
type Step int

const (
	// Use means that guests may start on the storage.
	Use Step = iota
	// Claim means to write the generation's marker.
	Claim
	// Wait means that the marker is too new.
	Wait
	// Settle means to write the marker again with Settled set.
	Settle
	// Yield means that a later generation exists, so the node must stop its guests on shared storage and leave its
	// cluster.
	Yield
)

// Judge returns the next step for a storage, given the markers just read from it. own is this node's generation, and
// seenFor is how long its marker has been present in every read. newest is the latest of own and the markers'
// generations.
func (t Timing) Judge(own Generation, markers []Marker, seenFor time.Duration) (step Step, newest Generation) {
	newest, step = own, Claim
	if own.Number == 0 {
		step = Use // no earlier generation exists
	}
	for _, m := range markers {
		switch {
		case m.After(newest):
			newest = m.Generation
		case own.After(m.Generation) || m.After(own):
		case m.Settled:
			step = Use
		case seenFor >= t.Settle:
			step = Settle
		default:
			step = Wait
		}
	}
	if newest.After(own) {
		return Yield, newest
	}
	return step, own
}

// MayResume reports whether a node that has just claimed a storage may resume the HA-managed guests that it froze at
// epoch. fenced is the epoch in the node's fence marker on that storage (the file that tells it to fence itself), read
// after the claim was written, or 0. A takeover writes the fence marker before it reads the claims, so at least one
// side sees the other.
func MayResume(epoch, fenced uint64) bool { return fenced <= epoch }
