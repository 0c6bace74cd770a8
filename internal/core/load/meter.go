package load

import (
	"math"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Counter is one reading of cumulative CPU time and current memory usage.
type Counter struct {
	CPU       time.Duration
	MemoryMiB int64
}

// Reading holds a node's counters at one time.
type Reading struct {
	Node   Counter // the whole machine, including guests
	Guests map[model.VMID]Counter
	// Previous is the usage of newly arrived guests on their previous nodes. It seeds their averages.
	Previous map[model.VMID]Use
}

// Meter computes a node's record from its readings. The zero value is ready. It is not safe for concurrent use.
type Meter struct {
	last     Reading
	at       time.Duration // of last, 0 if there is none
	overhead *float64      // in CPUs; nil until known
	guests   map[model.VMID]float64
}

// Read adds a reading taken at now on the node's boot clock. A counter that has decreased is treated as restarted. The
// caller must not modify the maps of r afterwards.
func (m *Meter) Read(now time.Duration, r Reading) {
	span := now - m.at
	if m.at == 0 || span <= 0 || r.Node.CPU < m.last.Node.CPU {
		m.last, m.at = r, now
		return
	}
	guests := make(map[model.VMID]float64, len(r.Guests))
	overhead := r.Node.CPU - m.last.Node.CPU
	for id, c := range r.Guests {
		was, known := m.guests[id]
		if u, moved := r.Previous[id]; moved && !known {
			was, known = u.CPU, true
		}
		before, read := m.last.Guests[id]
		switch used := c.CPU - before.CPU; {
		case read && used >= 0:
			overhead -= used
			guests[id] = smoothed(was, known, used, span)
		case known:
			guests[id] = was
		}
	}
	was := 0.0
	if m.overhead != nil {
		was = *m.overhead
	}
	current := smoothed(was, m.overhead != nil, max(overhead, 0), span)
	m.last, m.at, m.overhead, m.guests = r, now, &current, guests
}

// smoothed updates the moving average was with the CPU time used during span.
func smoothed(was float64, known bool, used, span time.Duration) float64 {
	rate := float64(used) / float64(span)
	if !known {
		return rate
	}
	return was + (rate-was)*(1-math.Exp(-float64(span)/float64(smoothingTime)))
}

// Record returns the node's usage after the last reading; ok is false until it is known. A guest with only one reading
// is omitted.
func (m *Meter) Record(bootID string) (r Record, ok bool) {
	if m.overhead == nil {
		return Record{}, false
	}
	r = Record{BootID: bootID, At: uint64(m.at / time.Microsecond), Guests: make(map[model.VMID]Use, len(m.guests))}
	r.Overhead.CPU = hundredths(*m.overhead)
	r.Overhead.MemoryMiB = m.last.Node.MemoryMiB
	for id, cpu := range m.guests {
		c := m.last.Guests[id]
		r.Guests[id] = Use{hundredths(cpu), c.MemoryMiB}
		r.Overhead.MemoryMiB -= c.MemoryMiB
	}
	r.Overhead.MemoryMiB = max(r.Overhead.MemoryMiB, 0)
	return r, true
}

// hundredths rounds to two decimals, which keeps records short. Further digits are noise.
func hundredths(cpus float64) float64 { return math.Round(100*cpus) / 100 }
