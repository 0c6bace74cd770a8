package integrity

import (
	"math"
	"slices"
	"time"
)

// never is the time of an event that did not happen.
const never = time.Duration(math.MaxInt64)

// discarded stands for the version of a block that may hold zeroes or any of its own versions.
const discarded = -2

// state maps blocks to their versions. A missing block holds zeroes.
type state map[int64]int64

func (s state) apply(r request) {
	for i := range r.Count {
		s[r.Block+i] = r.result()
	}
}

// result is the version that a request leaves in its blocks.
func (r request) result() int64 {
	if r.Verb == verbDiscard {
		return discarded
	}
	if r.Verb == verbWrite {
		return r.Version
	}
	return 0
}

// operation is a request and its outcome. Times count from the start of the writers.
type operation struct {
	request
	boot                 string
	issued, acknowledged time.Duration
	before               []content // what the guest read from the blocks before it changed them
	failure              error
}

// History is what the writers did between Start and Stop. It stays valid, for example for a later rollback.
type History struct {
	run        uint64
	began      time.Time
	base       state
	operations []*operation // in the order of issue
}

// Rate is the number of requests per second, from the start of the writers to their last request.
func (h *History) Rate() float64 {
	if len(h.operations) == 0 {
		return 0
	}
	return float64(len(h.operations)) / h.operations[len(h.operations)-1].issued.Seconds()
}

// ChangedBytes is the size of the clusters that the writers changed, each counted once.
func (h *History) ChangedBytes() int64 {
	clusters := map[int64]bool{}
	for _, op := range h.operations {
		for block := op.Block; block < op.Block+op.Count; block++ {
			clusters[block/clusterBlocks] = true
		}
	}
	return int64(len(clusters)) * ClusterSize
}

// LongestPause is the longest time between two acknowledgements. It includes stalls of the storage and the network.
func (h *History) LongestPause() (longest time.Duration) {
	var times []time.Duration
	for _, op := range h.operations {
		times = append(times, op.acknowledged)
	}
	slices.Sort(times)
	for i := 1; i < len(times) && times[i] != never; i++ {
		longest = max(longest, times[i]-times[i-1])
	}
	return longest
}

// Expectation says which part of a history a disk must hold.
type Expectation struct {
	history *History
	window  interval
	crashed bool
}

// interval includes from and excludes to.
type interval struct{ from, to time.Duration }

// Latest expects every acknowledged request. If the guest has restarted, it expects only the flushed requests of
// earlier boots.
func (h *History) Latest() Expectation {
	return Expectation{history: h, window: interval{never - 1, never}}
}

// Instant expects the disk as it was at one instant between from and to, with every request acknowledged by then.
func (h *History) Instant(from, to time.Time) Expectation {
	return Expectation{history: h, window: interval{max(from.Sub(h.began), 0), max(to.Sub(h.began), 0) + 1}}
}

// CrashedAt is Instant for a crash-consistent copy, which may lack requests that were not flushed.
func (h *History) CrashedAt(from, to time.Time) Expectation {
	e := h.Instant(from, to)
	e.crashed = true
	return e
}

// change is an operation on a block.
type change struct {
	*operation
	flushed time.Duration
}

// changes returns the operations of each block in order.
func (h *History) changes() map[int64][]change {
	blocks := map[int64][]change{}
	for i, op := range h.operations {
		c := change{op, never}
		for _, later := range h.operations[i+1:] {
			if later.issued > c.flushed {
				break
			}
			// A flush covers what the same boot had acknowledged before the flush was issued.
			if later.Verb == verbFlush && later.issued > op.acknowledged && later.boot == op.boot {
				c.flushed = min(c.flushed, later.acknowledged)
			}
		}
		for block := op.Block; block < op.Block+op.Count; block++ {
			blocks[block] = append(blocks[block], c)
		}
	}
	return blocks
}
