// Package load turns counter readings into the CPU and memory usage of a node and its guests. It also decides when a
// node publishes its usage, and how long a published record is valid.
//
// It is pure: internal/agent reads the counters, the clock and the store, and package place compares the nodes.
//
// Invariants: an age is always measured on a single node's clock. A record is ignored if it is from an earlier boot,
// from a fenced node, or too old. A guest counts only on its current owner, so its usage follows a migration at once.
// Start reading with [Meter], then [Record] and [Assign].
package load

import (
	"math"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

const (
	// Interval is how often counters are read.
	Interval = 5 * time.Second
	// smoothingTime is the time constant of the CPU average, after which 63% of a change shows. It is longer than a
	// guest's boot, and equals the time for which the balancer tolerates an imbalance.
	smoothingTime = time.Minute
	// minPublishInterval is the minimum time between two records of a node. An unchanged record is published again
	// after refreshInterval.
	minPublishInterval = 10 * time.Second
	refreshInterval    = 2 * time.Minute
	// staleAfter is the age at which a record expires, because two refreshes were missed. It is measured by the
	// timestamps of the node's lease renewals.
	staleAfter = 5 * time.Minute
	// A change is published if it exceeds both the absolute threshold (CPUs or MiB) and this fraction of the published
	// value.
	thresholdCPU       = 0.1
	thresholdMemoryMiB = 64
	thresholdFraction  = 0.1
)

// Use is the current resource usage.
type Use struct {
	CPU       float64 `json:"cpu"` // in CPUs
	MemoryMiB int64   `json:"mem"`
}

// Record is a node's last published measurement, stored as JSON under ha/load/<node> in the store (the cluster's etcd).
type Record struct {
	BootID string `json:"boot_id"`
	// At is the time of the measurement in microseconds of the node's boot clock, like model.Live.Seq.
	At uint64 `json:"at"`
	// Overhead is the node's usage apart from Guests.
	Overhead Use                `json:"rest"`
	Guests   map[model.VMID]Use `json:"guests,omitempty"`
}

// NeedsUpdate reports whether the stored record should be replaced by current.
func (stored Record) NeedsUpdate(current Record) bool {
	age := micros(current.At) - micros(stored.At)
	switch {
	case stored.BootID != current.BootID || age < 0:
		return true
	case age < minPublishInterval:
		return false
	case age >= refreshInterval || len(stored.Guests) != len(current.Guests) ||
		differs(stored.Overhead, current.Overhead):
		return true
	}
	for id, u := range current.Guests {
		if was, ok := stored.Guests[id]; !ok || differs(was, u) {
			return true
		}
	}
	return false
}

// Valid reports whether the record still applies, given its node's liveness record (its latest lease renewal).
func (stored Record) Valid(l model.Live) bool {
	return stored.BootID != "" && stored.BootID == l.BootID && !l.Fenced && micros(l.Seq)-micros(stored.At) < staleAfter
}

func micros(n uint64) time.Duration { return time.Duration(n) * time.Microsecond }

func differs(a, b Use) bool {
	return exceedsThreshold(a.CPU, b.CPU, thresholdCPU) ||
		exceedsThreshold(float64(a.MemoryMiB), float64(b.MemoryMiB), thresholdMemoryMiB)
}

func exceedsThreshold(was, current, least float64) bool {
	return math.Abs(current-was) > max(least, thresholdFraction*was)
}

// Measured is the usage of the nodes with valid records, and of their guests. A missing entry means not measured.
type Measured struct {
	Nodes  map[string]Use
	Guests map[model.VMID]Use
}

// Assign sums valid records by each guest's current owner. A guest that its owner has not measured yet keeps the usage
// measured by its previous node.
func Assign(records map[string]Record, owner map[model.VMID]string) Measured {
	k := Measured{Nodes: make(map[string]Use, len(records)), Guests: map[model.VMID]Use{}}
	from := map[model.VMID]string{}
	for node, r := range records {
		k.Nodes[node] = r.Overhead
		for id, u := range r.Guests {
			if last, ok := from[id]; !ok || last != owner[id] && (node == owner[id] || node < last) {
				from[id], k.Guests[id] = node, u
			}
		}
	}
	for id, u := range k.Guests {
		if at, ok := k.Nodes[owner[id]]; ok {
			k.Nodes[owner[id]] = Use{at.CPU + u.CPU, at.MemoryMiB + u.MemoryMiB}
		}
	}
	for node, u := range k.Nodes {
		k.Nodes[node] = Use{hundredths(u.CPU), u.MemoryMiB} // makes the sum independent of map order
	}
	return k
}
