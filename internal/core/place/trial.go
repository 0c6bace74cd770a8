package place

import "slices"

// trial is a checkpoint to which the planner can be rolled back. Trials may be nested; the inner one must end first.
type trial struct {
	p      *Planner
	nodes  []node
	guests int // the number of guests at the start
	mark   int // length of p.undoLog at the start
}

// trial begins a trial. The caller must call end.
func (p *Planner) trial() trial {
	p.trials++
	return trial{p, slices.Clone(p.nodes), len(p.guests), len(p.undoLog)}
}

// remember logs a guest before it is changed.
func (p *Planner) remember(i int) {
	if p.trials > 0 {
		p.undoLog = append(p.undoLog, p.guests[i])
	}
}

// undo rolls the planner back, and removes guests that were added since.
func (t trial) undo() {
	p := t.p
	for i := len(p.undoLog) - 1; i >= t.mark; i-- {
		g := p.undoLog[i]
		p.guests[p.bySID[g.sid]] = g
	}
	p.undoLog = p.undoLog[:t.mark]
	for _, g := range p.guests[t.guests:] {
		delete(p.bySID, g.sid)
		clear(p.partners)
	}
	p.guests = p.guests[:t.guests]
	copy(p.nodes, t.nodes)
}

// end closes the trial, and keeps whatever was not undone.
func (t trial) end() {
	if t.p.trials--; t.p.trials == 0 {
		t.p.undoLog = t.p.undoLog[:0]
	}
}
