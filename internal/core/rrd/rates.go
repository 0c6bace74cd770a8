package rrd

import "time"

// Rates converts counter readings to rates per second. The zero value is ready to use.
type Rates struct {
	at   time.Duration
	last map[string]float64
}

// Next records a reading at now, on a monotonic clock, and returns the rates. A counter that is new or has decreased
// has no rate yet. The caller must not modify counters afterwards.
func (r *Rates) Next(now time.Duration, counters map[string]float64) map[string]float64 {
	out := map[string]float64{}
	for name, v := range counters {
		if was, ok := r.last[name]; ok && v >= was && now > r.at {
			out[name] = (v - was) / (now - r.at).Seconds()
		}
	}
	r.at, r.last = now, counters
	return out
}
