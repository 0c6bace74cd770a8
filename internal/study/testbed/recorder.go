package testbed

import (
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/study/journal"
)

// Recorder keeps the clock and the journal of a run, across all Testbeds that the run opens. It is safe for concurrent
// use.
type Recorder struct {
	zero time.Duration // the start of the run, by the probes' clock
	logf func(string, ...any)

	mu     sync.Mutex
	run    journal.Run
	window *journal.Window // open from the injection of a fault until the cluster is healthy again
	off    map[string]bool // nodes that are known to have no power
}

// NewRecorder starts the clock. Warnings are printed with logf.
func NewRecorder(host journal.Host, logf func(string, ...any)) *Recorder {
	return &Recorder{
		zero: probe.Now(), logf: logf, run: journal.Run{Begin: time.Now(), Host: host}, off: map[string]bool{},
	}
}

func (r *Recorder) now() time.Duration { return probe.Now() - r.zero }

// Elapsed is the time since the recorder started.
func (r *Recorder) Elapsed() time.Duration { return r.now() }

// Edit lets f read and change the journal.
func (r *Recorder) Edit(f func(*journal.Run)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f(&r.run)
}

// Finish closes the open spans and returns the journal. No Testbed may be open.
func (r *Recorder) Finish() *journal.Run {
	r.run.Length, r.run.Host.LoadEnd = r.now(), journal.LoadAverage()
	for _, l := range r.run.Timeline {
		r.switchLane(l.Name, journal.Span{From: r.run.Length})
	}
	return &r.run
}

// Warn records a problem that does not affect the verdict. It ignores nil.
func (r *Recorder) Warn(step string, err error) {
	if err == nil {
		return
	}
	r.logf("warning: %s: %v", step, err)
	r.Edit(func(run *journal.Run) {
		run.Warnings = append(run.Warnings, journal.Failure{At: r.now(), Step: step, Reason: err.Error()})
	})
}

// Polls counts the quorum polls outside faults so far, and those of them that reported quorum.
func (r *Recorder) Polls() (all, quorate int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.run.Polls {
		if !p.InFault {
			all++
			if p.Quorate {
				quorate++
			}
		}
	}
	return all, quorate
}

// AddSpan appends a span to a lane of the timeline.
func (r *Recorder) AddSpan(lane string, s journal.Span) {
	r.Edit(func(run *journal.Run) {
		i := slices.IndexFunc(run.Timeline, func(l journal.Lane) bool { return l.Name == lane })
		if i < 0 {
			i, run.Timeline = len(run.Timeline), append(run.Timeline, journal.Lane{Name: lane})
		}
		run.Timeline[i].Spans = append(run.Timeline[i].Spans, s)
	})
}

// switchLane ends the open span of a lane where next begins, and appends next if it has a kind.
func (r *Recorder) switchLane(lane string, next journal.Span) {
	r.Edit(func(run *journal.Run) {
		for _, l := range run.Timeline {
			if last := &l.Spans[len(l.Spans)-1]; l.Name == lane && last.To == 0 {
				last.To = next.From
			}
		}
	})
	if next.Kind != "" {
		r.AddSpan(lane, next)
	}
}

// setLocation records the node on which a guest runs from the time at; "" means that it does not run.
func (r *Recorder) setLocation(g *Guest, node string, at time.Duration) {
	r.switchLane(g.Name(), journal.Span{From: at, Kind: node, Label: node})
}

func (r *Recorder) setNodes(nodes []string) {
	r.Edit(func(run *journal.Run) { run.Nodes = nodes })
	for _, n := range nodes {
		r.setPower(n, true, r.now())
	}
}

func (r *Recorder) setPower(node string, on bool, at time.Duration) {
	span := journal.Span{From: at, Kind: "on"}
	if !on {
		span.Kind, span.Label = "off", "powered off"
	}
	r.switchLane(node, span)
	r.Edit(func(*journal.Run) { r.off[node] = !on })
}

func (r *Recorder) isOff(node string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.off[node]
}

// addPoll records a poll, as part of a fault if any of its duration overlaps one.
func (r *Recorder) addPoll(p journal.Poll) {
	r.Edit(func(run *journal.Run) {
		end := p.At + p.Took
		p.InFault = r.window != nil && end >= r.window.From ||
			slices.ContainsFunc(run.Windows, func(w journal.Window) bool { return p.At <= w.To && end >= w.From })
		run.Polls = append(run.Polls, p)
	})
}

func (r *Recorder) openWindow(label string) {
	r.Edit(func(*journal.Run) {
		if r.window == nil {
			r.window = &journal.Window{From: r.now(), Label: label}
		}
	})
}

func (r *Recorder) closeWindow() {
	r.Edit(func(run *journal.Run) {
		if r.window != nil {
			r.window.To = r.now()
			run.Windows, r.window = append(run.Windows, *r.window), nil
		}
	})
}

func (r *Recorder) faultOpen() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.window != nil
}
