package integrity

import (
	"maps"
	"testing"
	"time"
)

// script is a history in which request n is issued at time 10n and acknowledged at 10n+5, unless it says otherwise.
// Block 0 holds old data of version 1, so requests count from 2.
func script(ops ...operation) *History {
	h := &History{run: 7, base: state{0: 1}}
	for i, op := range ops {
		op.Version, op.boot = int64(i+2), "boot"+op.boot
		op.issued = time.Duration(10 * op.Version)
		if op.acknowledged == 0 {
			op.acknowledged = op.issued + 5
		}
		h.operations = append(h.operations, &op)
	}
	return h
}

func TestCheckerFindsPlantedFaults(t *testing.T) {
	type blocks = map[int64]content
	on := func(v verb, block int64) operation {
		return operation{Verb: v, Block: block, Count: 1}
	}
	one, two, zero, discard := on(verbWrite, 1), on(verbWrite, 2), on(verbWriteZeroes, 1), on(verbDiscard, 1)
	flush := operation{Verb: verbFlush}
	pending, slow, sawZeroes, failed, laterFlush := one, one, one, one, flush
	pending.acknowledged, slow.acknowledged, sawZeroes.before, laterFlush.boot = never, 32, []content{{}}, "2"
	failed.acknowledged, failed.failure = never, errIO
	at := time.Time{}.Add
	thrice, pairs := script(one, one, one), script(one, two, one, two)
	for _, tc := range []struct {
		name   string
		expect Expectation
		reboot string
		found  blocks
		kind   string
	}{
		{"intact", thrice.Latest(), "", blocks{0: {7, 0, 1}, 1: {7, 1, 4}, 2: {}}, ""},
		{"lost", thrice.Latest(), "", blocks{1: {}}, kindLost},
		{"lost and overwritten", script(one, sawZeroes).Latest(), "", blocks{1: {7, 1, 3}}, kindLost},
		{"stale", thrice.Latest(), "", blocks{1: {7, 1, 3}}, kindStale},
		{"other address", thrice.Latest(), "", blocks{1: {7, 2, 4}}, kindMisplaced},
		{"other disk", thrice.Latest(), "", blocks{1: {8, 1, 4}}, kindMisplaced},
		{"torn", thrice.Latest(), "", blocks{1: {Version: garbage}}, kindTorn},
		{"resurrected", script(one, zero).Latest(), "", blocks{1: {7, 1, 2}}, kindResurrected},
		{"old data", thrice.Latest(), "", blocks{0: {}}, kindUntouched},
		{"neighbor", thrice.Latest(), "", blocks{2: {7, 2, 4}}, kindUntouched},
		{"I/O error", script(one, failed).Latest(), "", blocks{1: {7, 1, 2}}, kindIO},
		{"discard ignored", script(one, discard).Latest(), "", blocks{1: {7, 1, 2}}, ""},
		{"discard applied", script(one, discard).Latest(), "", blocks{1: {}}, ""},
		{"discard leaks", script(one, discard).Latest(), "", blocks{1: {7, 0, 1}}, kindMisplaced},
		{"discard overtakes", script(discard, one).Latest(), "", blocks{1: {}}, kindLost},
		{"unacknowledged, absent", script(one, pending).Latest(), "", blocks{1: {7, 1, 2}}, ""},
		{"unacknowledged, present", script(one, pending).Latest(), "", blocks{1: {7, 1, 3}}, ""},
		{"crash, unflushed", script(one, flush, one).Latest(), "2", blocks{1: {7, 1, 2}}, ""},
		{"crash, flushed", script(one, flush, one).Latest(), "2", blocks{1: {}}, kindLost},
		{"crash, concurrent flush", script(slow, flush).Latest(), "2", blocks{1: {}}, ""},
		{"crash, flush by the next boot", script(one, laterFlush).Latest(), "2", blocks{1: {}}, ""},
		{"copy", pairs.Instant(at(0), at(60)), "2", blocks{1: {7, 1, 4}, 2: {7, 2, 3}}, ""},
		{
			"copy from two points in time", pairs.Instant(at(0), at(60)), "2",
			blocks{1: {7, 1, 2}, 2: {7, 2, 5}},
			kindMixed,
		},
		{"copy too old", thrice.Instant(at(36), at(38)), "2", blocks{1: {7, 1, 2}}, kindStale},
		{"copy too new", thrice.Instant(at(36), at(38)), "2", blocks{1: {7, 1, 4}}, kindLate},
		{"replica, unflushed", pairs.CrashedAt(at(0), at(60)), "2", blocks{1: {}, 2: {7, 2, 5}}, ""},
		{
			"replica, flushed", script(one, flush, two).CrashedAt(at(0), at(60)), "2",
			blocks{1: {}, 2: {7, 2, 4}},
			kindMixed,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			want := map[string]int{tc.kind: 1}
			delete(want, "")
			got, _ := tc.expect.check(tc.found, "boot"+tc.reboot)
			if !maps.Equal(got.Kinds, want) || got.OK() != (tc.kind == "") || got.Restarts != len(tc.reboot) {
				t.Errorf("got %v with %d restarts, want %v", got, got.Restarts, want)
			}
		})
	}
}

func TestEveryByteOfABlockIsChecked(t *testing.T) {
	block, scratch := make([]byte, BlockSize), make([]byte, BlockSize)
	for _, c := range []content{{}, {7, 1, 2}} {
		if c.fill(block); classify(block, scratch) != c {
			t.Errorf("%v is not recognized", c)
		}
		for i := range block {
			block[i] ^= 0x80
			if got := classify(block, scratch); got.Version != garbage {
				t.Fatalf("%v with byte %d changed counts as %v", c, i, got)
			}
			block[i] ^= 0x80
		}
	}
}

func TestCheckerCountsTheWritesAfterACopy(t *testing.T) {
	write := operation{Verb: verbWrite, Block: 1, Count: 1}
	h := script(write, write, write)
	got, _ := h.Instant(h.began, h.began.Add(time.Second)).check(map[int64]content{1: {7, 1, 2}}, "boot")
	if got.WritesAfterCopy != 2 || got.Acknowledged != 3 {
		t.Errorf("%d of %d writes are later than the first, want 2 of 3", got.WritesAfterCopy, got.Acknowledged)
	}
}
