package probe

import (
	"cmp"
	"slices"
	"time"
)

// Sample is one echo, with the times of the request and the reply.
type Sample struct {
	Seq  uint64        `json:"seq"`
	Sent time.Duration `json:"sent_ns"`
	Recv time.Duration `json:"recv_ns,omitempty"` // 0: no reply
}

// GapReport summarizes a window of a series.
type GapReport struct {
	// Longest is the longest gap that overlaps the window, and Begin is its start.
	Longest time.Duration `json:"longest_ns"`
	Begin   time.Duration `json:"begin_ns"`
	// Open is set if the series ended before a reply closed the gap.
	Open bool `json:"open,omitempty"`
	Sent int  `json:"sent"` // echoes sent in the window
	Lost int  `json:"lost"` // those without a reply
}

// Gaps measures the window [from, to] of a series.
//
// A gap is the time between the arrivals of two consecutive replies. Nothing is subtracted, so a guest that replies
// instantly still shows the probe's interval. A gap that overlaps the window counts with its whole length. There is no
// gap before the first reply. After the last reply, an open gap lasts until the latest timestamp in the series.
func Gaps(series []Sample, from, to time.Duration) GapReport {
	var rep GapReport
	var arrivals []time.Duration
	var end time.Duration
	for _, s := range series {
		end = max(end, s.Sent, s.Recv)
		if s.Recv != 0 {
			arrivals = append(arrivals, s.Recv)
		}
		if s.Sent >= from && s.Sent <= to {
			rep.Sent++
			if s.Recv == 0 {
				rep.Lost++
			}
		}
	}
	slices.Sort(arrivals)
	for i, begin := range arrivals {
		next, open := end, true
		if i+1 < len(arrivals) {
			next, open = arrivals[i+1], false
		}
		if begin <= to && next >= from && next-begin > rep.Longest {
			rep.Longest, rep.Begin, rep.Open = next-begin, begin, open
		}
	}
	return rep
}

// FirstReply returns the arrival time of the first reply to an echo sent after t, which shows when a guest is back
// after an outage. ok is false if there is none.
func FirstReply(series []Sample, t time.Duration) (at time.Duration, ok bool) {
	for _, s := range series {
		if s.Sent > t && s.Recv != 0 && (!ok || s.Recv < at) {
			at, ok = s.Recv, true
		}
	}
	return at, ok
}

// Quantile returns the q-quantile (0 to 1) of the round-trip times, or 0 if there are no replies.
func Quantile(series []Sample, q float64) time.Duration {
	var trips []time.Duration
	for _, s := range series {
		if s.Recv != 0 {
			trips = append(trips, s.Recv-s.Sent)
		}
	}
	if len(trips) == 0 {
		return 0
	}
	slices.SortFunc(trips, cmp.Compare[time.Duration])
	return trips[int(q*float64(len(trips)-1))]
}
