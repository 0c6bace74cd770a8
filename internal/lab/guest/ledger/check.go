package ledger

import (
	"errors"
	"fmt"
)

// Kind is a kind of damage to a slot.
type Kind string

// Damage that Check can find without knowing what was acknowledged.
const (
	Gap       Kind = "gap"       // an empty slot before a record
	Corrupt   Kind = "corrupt"   // an invalid record or a wrong checksum, before the last record
	Misplaced Kind = "misplaced" // a record that belongs in another slot
	Broken    Kind = "broken"    // the record's Prev does not match the preceding record
	Stale     Kind = "stale"     // an earlier boot wrote after a later one
)

// Problem describes the damage to one record.
type Problem struct {
	Number uint64 `json:"number"`
	Kind   Kind   `json:"kind"`
	Text   string `json:"text"`
}

// Report is the result of a check.
type Report struct {
	Records  uint64    `json:"records"` // valid ones
	Last     uint64    `json:"last"`    // number of the last valid one
	Boots    []string  `json:"boots"`   // in the order in which they first wrote
	Problems []Problem `json:"problems"`
}

// OK reports whether the ledger is one unbroken chain.
func (r Report) OK() bool { return len(r.Problems) == 0 }

// Checker checks the slots of a ledger, the log of numbered write verification records, in order from the first. The
// zero value is ready to use.
//
// An empty or corrupt slot counts only when a valid record follows it: a torn write at the very end was never
// acknowledged.
type Checker struct {
	report  Report
	n       uint64
	prev    uint32
	prevOK  bool
	pending []Problem
	order   map[BootID]int
}

// Add checks the next slot and returns its record; ok is false if it has none.
func (c *Checker) Add(slot []byte) (r Record, sum uint32, ok bool) {
	c.n++
	r, sum, err := Decode(slot)
	switch {
	case errors.Is(err, ErrEmpty):
		c.hole(Gap, "the slot is empty")
	case err != nil:
		c.hole(Corrupt, "the slot has no valid record or a wrong checksum")
	case r.Number != c.n:
		c.hole(Misplaced, fmt.Sprintf("the slot holds record %d", r.Number))
	default:
		c.accept(r, sum)
		return r, sum, true
	}
	return Record{}, 0, false
}

// hole remembers a slot without a record; it becomes a problem when a record follows.
func (c *Checker) hole(k Kind, text string) {
	c.prevOK = false
	p := Problem{Number: c.n, Kind: k, Text: text}
	if k == Misplaced {
		c.report.Problems = append(c.report.Problems, p)
		return
	}
	if len(c.pending) < maxPending {
		c.pending = append(c.pending, p)
	}
}

// maxPending bounds the memory that the empty end of a large region takes.
const maxPending = 10000

func (c *Checker) accept(r Record, sum uint32) {
	c.report.Problems = append(c.report.Problems, c.pending...)
	c.pending = nil
	known := c.n == 1 || c.prevOK
	if known && r.Prev != c.prev {
		c.problem(Broken,
			fmt.Sprintf("it was written after a record with checksum %08x, but the preceding record has %08x",
				r.Prev, c.prev))
	}
	c.boot(r.Boot)
	c.prev, c.prevOK = sum, true
	c.report.Records++
	c.report.Last = r.Number
}

func (c *Checker) boot(b BootID) {
	if c.order == nil {
		c.order = map[BootID]int{}
	}
	i, seen := c.order[b]
	if !seen {
		c.order[b] = len(c.report.Boots)
		c.report.Boots = append(c.report.Boots, b.String())
		return
	}
	if i != len(c.report.Boots)-1 {
		c.problem(Stale,
			fmt.Sprintf("boot %s wrote after boot %s had taken over", b, c.report.Boots[len(c.report.Boots)-1]))
	}
}

func (c *Checker) problem(k Kind, text string) {
	c.report.Problems = append(c.report.Problems, Problem{Number: c.n, Kind: k, Text: text})
}

// Report returns what was found so far.
func (c *Checker) Report() Report { return c.report }

// Check reads a whole region of size bytes.
func Check(dev Device, size int64, buf []byte) (Report, error) {
	var c Checker
	err := ReadSlots(dev, 1, uint64(size/SlotSize), buf, func(_ uint64, slot []byte) bool {
		c.Add(slot)
		return true
	})
	return c.Report(), err
}
