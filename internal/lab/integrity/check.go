package integrity

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The kinds of damage.
const (
	kindLost        = "lost"           // zeroes instead of a write
	kindStale       = "stale"          // an earlier write
	kindResurrected = "resurrected"    // data instead of zeroes
	kindLate        = "late"           // a write that was issued after the snapshot or copy was taken
	kindMisplaced   = "misplaced"      // a block of another address or disk
	kindTorn        = "torn"           // not a block that anything wrote
	kindUntouched   = "untouched"      // old data or an unwritten block has changed
	kindMixed       = "mixed instants" // valid by itself, but not at the point in time that matches the most blocks
	kindIO          = "I/O error"
)

const maxExamples = 8

// Report is the result of a check.
type Report struct {
	// Acknowledged counts the requests that changed the disk, and Blocks the blocks that were read back.
	Acknowledged int `json:"acknowledged"`
	Blocks       int `json:"blocks"`
	// Damaged counts wrong blocks and failed requests. Kinds breaks it down.
	Damaged int            `json:"damaged"`
	Kinds   map[string]int `json:"kinds,omitempty"`
	// WritesAfterCopy counts the acknowledged requests that were issued after the earliest point in time that matches
	// the content of a snapshot or copy.
	WritesAfterCopy int `json:"later,omitempty"`
	// Restarts counts the guest's boots between the first request and the check.
	Restarts int      `json:"restarts"`
	Examples []string `json:"examples,omitempty"`
}

// OK reports whether the guest wrote something and nothing is damaged.
func (r Report) OK() bool { return r.Acknowledged > 0 && r.Damaged == 0 }

func (r Report) String() string {
	var text strings.Builder
	text.WriteString(fmt.Sprintf("%d writes acknowledged, %d blocks checked, %d damaged",
		r.Acknowledged, r.Blocks, r.Damaged))
	for _, kind := range slices.Sorted(maps.Keys(r.Kinds)) {
		text.WriteString(fmt.Sprintf(", %s: %d", kind, r.Kinds[kind]))
	}
	return strings.Join(append([]string{text.String()}, r.Examples...), "\n")
}

func (r *Report) add(kind string, block int64, detail string) {
	r.Damaged++
	r.Kinds[kind]++
	if len(r.Examples) < maxExamples {
		r.Examples = append(r.Examples, fmt.Sprintf("offset %#x: %s: %s", block*BlockSize, kind, detail))
	}
}

// reading is the content that a block was found to hold, which must have been valid at some time in window.
type reading struct {
	block   int64
	found   content
	changes []change
	window  interval
	boot    string // the boot whose acknowledged requests must be visible even without a flush
}

// requiredFrom returns the time from which a change must be visible: its acknowledgement, or for another boot its
// flush.
func (r reading) requiredFrom(c change) time.Duration {
	if c.boot == r.boot {
		return c.acknowledged
	}
	return c.flushed
}

// check compares the blocks that a boot of the guest read with the history, and returns their state.
func (e Expectation) check(found map[int64]content, boot string) (Report, state) {
	h, next := e.history, state{}
	report := h.summary(boot)
	report.Blocks = len(found)
	changes, valid := h.changes(), map[int64][]interval{}
	boot = e.unflushedBoot(boot)
	for _, block := range slices.Sorted(maps.Keys(found)) {
		r := reading{block, found[block], changes[block], e.window, boot}
		times, version := h.validTimes(r)
		if version != 0 {
			next[block] = version
		}
		if earlier, ok := h.wrongBeforeWrite(block, r.changes); ok {
			h.reportDamage(&report, earlier)
		} else if len(times) == 0 {
			h.reportDamage(&report, r)
		} else {
			valid[block] = times
		}
	}
	at := bestInstant(valid)
	for _, op := range h.operations {
		if op.issued > at && op.acknowledged != never && op.Verb != verbFlush {
			report.WritesAfterCopy++
		}
	}
	for _, block := range slices.Sorted(maps.Keys(valid)) {
		if !slices.ContainsFunc(valid[block], func(i interval) bool { return i.from <= at && at < i.to }) {
			report.add(kindMixed, block, fmt.Sprintf("found %v, valid from %s to %s, in a copy of %s", found[block],
				h.clock(valid[block][0].from), h.clock(valid[block][0].to), h.clock(at)))
		}
	}
	return report, next
}

// unflushedBoot returns the boot whose unflushed requests the disk must hold, if any.
func (e Expectation) unflushedBoot(reader string) (boot string) {
	if e.window.to == never {
		return reader
	}
	for _, op := range e.history.operations {
		if !e.crashed && op.acknowledged < e.window.to {
			boot = op.boot
		}
	}
	return boot
}

func (h *History) summary(reader string) Report {
	report, boots := Report{Kinds: map[string]int{}}, map[string]bool{reader: true}
	for _, op := range h.operations {
		boots[op.boot] = true
		if op.failure != nil {
			report.add(kindIO, op.Block, op.failure.Error())
		} else if op.acknowledged != never && op.Verb != verbFlush {
			report.Acknowledged++
		}
	}
	report.Restarts = len(boots) - 1
	return report
}

// validTimes returns the disjoint intervals of the window in which the block may have held what was found, and the
// version found. A version is possible from the time its request was issued until a later change must be visible.
func (h *History) validTimes(r reading) (times []interval, version int64) {
	version = r.found.Version
	if r.found != (content{}) && (r.found.Run != h.run || r.found.Block != r.block) {
		return nil, garbage
	}
	until := r.window.to
	consider := func(candidate int64, issued time.Duration) {
		from := max(issued, r.window.from)
		if from >= until || candidate != discarded && candidate != r.found.Version {
			return
		}
		if n := len(times); n > 0 && times[n-1].from <= until {
			times[n-1].from = from
		} else {
			times = append(times, interval{from, until})
		}
		if candidate == discarded {
			version = discarded
		}
	}
	for _, c := range slices.Backward(r.changes) {
		consider(c.result(), c.issued)
		if until = min(until, r.requiredFrom(c)); until <= r.window.from {
			break
		}
	}
	consider(h.base[r.block], 0)
	return times, version
}

// wrongBeforeWrite finds damage that a later request overwrote, using the content that the guest read before each
// write.
func (h *History) wrongBeforeWrite(block int64, changes []change) (reading, bool) {
	for i, c := range changes {
		if c.before == nil {
			continue
		}
		r := reading{block, c.before[block-c.Block], changes[:i], interval{c.issued, c.issued + 1}, c.boot}
		if times, _ := h.validTimes(r); len(times) == 0 {
			return r, true
		}
	}
	return reading{}, false
}

// reportDamage reports a reading that matches no point in the history.
func (h *History) reportDamage(report *Report, r reading) {
	want, since, written := h.base[r.block], time.Duration(0), int64(0)
	for _, c := range r.changes {
		if r.requiredFrom(c) <= r.window.from {
			want, since, written = c.result(), c.acknowledged, c.Version
		}
	}
	kind := kindStale
	switch {
	case r.found.Version == garbage:
		kind = kindTorn
	case r.found.Version != 0 && (r.found.Run != h.run || r.found.Block != r.block):
		kind = kindMisplaced
	case len(r.changes) == 0:
		kind = kindUntouched
	case r.found.Version == 0:
		kind = kindLost
	case r.found.Version > written && r.found.Version >= r.changes[0].Version:
		kind = kindLate
	case want == 0:
		kind = kindResurrected
	}
	wanted := content{h.run, r.block, want}.String()
	if want == discarded {
		wanted = "a discarded block"
	}
	report.add(kind, r.block, fmt.Sprintf("found %v, want %s since %s", r.found, wanted, h.clock(since)))
}

func (h *History) clock(at time.Duration) string { return h.began.Add(at).Format("15:04:05.000") }

// bestInstant returns the time at which the most blocks are valid.
func bestInstant(valid map[int64][]interval) (best time.Duration) {
	steps := map[time.Duration]int{}
	for _, times := range valid {
		for _, i := range times {
			steps[i.from]++
			steps[i.to]--
		}
	}
	var count, most int
	for _, at := range slices.Sorted(maps.Keys(steps)) {
		if count += steps[at]; count > most {
			best, most = at, count
		}
	}
	return best
}
