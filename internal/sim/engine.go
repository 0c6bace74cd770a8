package sim

import (
	"math/bits"
	"time"
)

// process is something that can die or be paused: an agent, a guard (self-fencing daemon), a QEMU or a machine.
type process struct {
	up          bool
	incarnation uint32 // changes with each start and exit; events of another incarnation are dropped
	stopped     int    // the number of active pauses
	waiting     []func()
}

// runs reports whether the process would execute an event now.
func (p *process) runs() bool { return p.up && p.stopped == 0 }

func (p *process) begin() {
	p.up, p.stopped, p.waiting = true, 0, nil
	p.incarnation++
}

func (p *process) end() {
	p.up, p.waiting = false, nil
	p.incarnation++
}

// event is scheduled work of a process or, if p is nil, of the world.
type event struct {
	at          time.Duration
	seq         uint64
	p           *process
	incarnation uint32
	do          func()
}

func (e *event) before(o *event) bool {
	return e.at < o.at || e.at == o.at && e.seq < o.seq
}

// queue is a 4-ary heap. Events of the same time keep their order.
type queue struct {
	heap []event
	seq  uint64
}

func (q *queue) push(e event) {
	q.seq++
	e.seq = q.seq
	q.heap = append(q.heap, e)
	i := len(q.heap) - 1
	for i > 0 {
		up := (i - 1) / 4
		if q.heap[up].before(&e) {
			break
		}
		q.heap[i] = q.heap[up]
		i = up
	}
	q.heap[i] = e
}

func (q *queue) pop() event {
	top := q.heap[0]
	last := len(q.heap) - 1
	e := q.heap[last]
	q.heap[last] = event{}
	q.heap = q.heap[:last]
	if last > 0 {
		q.sink(e)
	}
	return top
}

// sink sifts e down from the root. With four children per node, the heap is half as deep as a binary one.
func (q *queue) sink(e event) {
	h, i := q.heap, 0
	for {
		first := 4*i + 1
		if first >= len(h) {
			break
		}
		least := first
		for c := first + 1; c < min(first+4, len(h)); c++ {
			if h[c].before(&h[least]) {
				least = c
			}
		}
		if e.before(&h[least]) {
			break
		}
		h[i] = h[least]
		i = least
	}
	h[i] = e
}

// engine is the simulation's global clock and its queue of events.
type engine struct {
	now    time.Duration
	queue  queue
	events int
	rng    rng
}

// at schedules do for p at time t; a nil p is the world.
func (e *engine) at(t time.Duration, p *process, do func()) {
	ev := event{at: max(t, e.now), p: p, do: do}
	if p != nil {
		ev.incarnation = p.incarnation
	}
	e.queue.push(ev)
}

func (e *engine) after(d time.Duration, p *process, do func()) { e.at(e.now+d, p, do) }

// step executes the next event, and returns false if there is none before end.
func (e *engine) step(end time.Duration) bool {
	if len(e.queue.heap) == 0 || e.queue.heap[0].at > end {
		return false
	}
	ev := e.queue.pop()
	e.now = ev.at
	e.events++
	if p := ev.p; p != nil {
		if !p.up || p.incarnation != ev.incarnation {
			return true
		}
		if p.stopped > 0 {
			p.waiting = append(p.waiting, ev.do)
			return true
		}
	}
	ev.do()
	return true
}

// stop pauses a process until a matching resume.
func (e *engine) stop(p *process) { p.stopped++ }

// resume ends one pause. After the last, the deferred events run in order.
func (e *engine) resume(p *process) {
	if p.stopped == 0 {
		return
	}
	p.stopped--
	if p.stopped > 0 {
		return
	}
	waiting := p.waiting
	p.waiting = nil
	for _, do := range waiting {
		e.at(e.now, p, do)
	}
}

// rng is a splitmix64 generator: small, fast and portable.
type rng struct{ state uint64 }

func newRNG(seed uint64) rng { return rng{state: seed*0x9e3779b97f4a7c15 + 0x1234567} }

func (r *rng) next() uint64 {
	r.state += 0x9e3779b97f4a7c15
	z := r.state
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

// n returns 0 ≤ x < n.
func (r *rng) n(n int) int {
	if n <= 1 {
		return 0
	}
	hi, _ := bits.Mul64(r.next(), uint64(n))
	return int(hi)
}

// between returns lo ≤ d < hi.
func (r *rng) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(r.n(int(hi-lo)))
}

// chance returns true with a probability of percent.
func (r *rng) chance(percent int) bool { return r.n(100) < percent }

// clock is a node's CLOCK_BOOTTIME: it starts at boot and runs faster than the global time by ppm.
type clock struct {
	boot time.Duration
	ppm  int64
}

func (c clock) read(now time.Duration) time.Duration {
	d := now - c.boot
	return d + time.Duration(int64(d)/1000*c.ppm/1000)
}

// when returns the global time at which the clock reaches local, rounded up.
func (c clock) when(local time.Duration) time.Duration {
	d := time.Duration(int64(local) / (1_000_000 + c.ppm) * 1_000_000)
	d += time.Duration(int64(local) % (1_000_000 + c.ppm) * 1_000_000 / (1_000_000 + c.ppm))
	return c.boot + d + time.Microsecond
}
