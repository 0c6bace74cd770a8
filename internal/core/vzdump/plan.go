package vzdump

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

const (
	// StartTimeout is how long a node may take to start its part of a run, or be offline during it, before that is
	// reported. It covers a restart of the agent (Sauh's per-node daemon).
	StartTimeout = time.Minute
	// lateLimit is how long after its scheduled time a run still starts without repeat-missed.
	lateLimit = 5 * time.Minute
	// clockCorrection is how far the clock must be set back for the previous time to count as wrong, as in cron. After
	// a smaller step, nothing runs until the clock has caught up.
	clockCorrection = 3 * time.Hour
)

// The results of [Plan.Status] other than a failure.
const (
	StatusOK      = "OK"
	StatusRunning = "running"
)

// Plan is the cluster's record of a job: when it runs next, and which node has to do what in its latest run. Times are
// Unix seconds.
type Plan struct {
	// Planner is the node that watches the schedule, by its clock and time zone.
	Planner string `json:"planner"`
	// Next is when the job is due, or 0 for never. It was derived from Schedule at the time Derived.
	Schedule string `json:"schedule,omitempty"`
	Next     int64  `json:"next,omitempty"`
	Derived  int64  `json:"derived,omitempty"`
	// Due is the latest value of Next for which a run was started.
	Due int64 `json:"due,omitempty"`

	// Start is when the latest run began, and User who started it, or "" for the schedule.
	Start int64  `json:"start,omitempty"`
	User  string `json:"user,omitempty"`
	// Parts are the shares of that run, by node.
	Parts map[string]Part `json:"parts,omitempty"`
	// Problems are its failures that belong to no node.
	Problems []string `json:"problems,omitempty"`
	// LastSuccess is the Start of the latest run without a failure.
	LastSuccess int64 `json:"last_success,omitempty"`
}

// Part is one node's share of a run.
type Part struct {
	// ID is unique. A node starts each ID at most once.
	ID      string       `json:"id"`
	Guests  []model.VMID `json:"guests,omitempty"`
	Cluster bool         `json:"cluster,omitempty"`
	// Lost says why the planner has stopped waiting for the node.
	Lost string `json:"lost,omitempty"`
}

// Progress is a node's record of the latest part that it has started.
type Progress struct {
	Part  string `json:"part"`
	UPID  string `json:"upid,omitempty"`
	Done  bool   `json:"done,omitempty"`
	Error string `json:"error,omitempty"`
}

// Clone returns a copy that can be changed without affecting p.
func (p Plan) Clone() Plan {
	p.Parts = maps.Clone(p.Parts)
	return p
}

// Tick follows the job's schedule, in the time zone of now. It reports whether a run is due, and whether that run was
// missed instead. Each scheduled time is reported once, and several that have passed count as one.
func (p *Plan) Tick(j Job, now time.Time) (due, missed bool) {
	if !j.Enabled || j.Event == nil {
		p.Schedule, p.Next = "", 0
		return false, false
	}
	switch {
	case p.Schedule != j.Values["schedule"], time.Unix(p.Derived, 0).Sub(now) > clockCorrection:
	case p.Next == 0 || now.Unix() < p.Next:
		return false, false
	default:
		recent := j.Event.Next(now.Add(-lateLimit))
		due = j.RepeatMissed || j.Event.Every() > 0 || !recent.IsZero() && !recent.After(now)
		if missed = !due; due {
			p.Due = p.Next
		}
	}
	p.Schedule, p.Derived, p.Next = j.Values["schedule"], now.Unix(), 0
	next := j.Event.Next(now)
	if next.Unix() == p.Due || repeats(j, next, time.Unix(p.Due, 0)) {
		next = j.Event.Next(next)
	}
	if !next.IsZero() {
		p.Next = next.Unix()
	}
	return due, missed
}

// repeats reports whether next is the same local time as due, which happens when daylight saving time ends. A job that
// runs at least hourly keeps its interval instead.
func repeats(j Job, next, due time.Time) bool {
	same := next.Format(time.DateTime) == due.In(next.Location()).Format(time.DateTime)
	return same && j.Event.Next(next).Sub(next) > time.Hour
}

// Miss records that the run at a time of the schedule did not start.
func (p *Plan) Miss(at time.Time) {
	p.Start, p.User, p.Parts = at.Unix(), "", nil
	p.Problems = []string{"the run at " + at.Format("2006-01-02 15:04 MST") + " was missed, " +
		"because the cluster was down or had no quorum; set repeat-missed to catch up on such runs"}
}

// View is the state of the nodes.
type View struct {
	// Progress has the records of one job, by node.
	Progress map[string]Progress
	Online   func(node string) bool
}

// busy returns the nodes that are still working on the latest run, in order.
func (p Plan) busy(v View) (nodes []string) {
	for _, node := range slices.Sorted(maps.Keys(p.Parts)) {
		if part, seen := p.Parts[node], v.Progress[node]; seen.Part == part.ID && !seen.Done && v.Online(node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// Begin starts a run with a unique id. A node that is still busy with the previous run keeps its old part and gets no
// new one, and the run counts as failed. One online node also backs up the cluster's configuration. The node self is
// preferred for that, because it is known to run jobs.
func (p *Plan) Begin(j Job, inv Inventory, v View, self, id string, now time.Time) {
	busy, before := p.busy(v), p.Parts
	p.Start, p.User, p.Parts, p.Problems = now.Unix(), "", map[string]Part{}, nil
	for _, node := range busy {
		p.Parts[node] = before[node]
		p.Problems = append(p.Problems,
			"node "+node+
				" skipped this run, because it was still working on an earlier one; schedule the job less often")
	}
	o, err := inv.Options(j)
	if err != nil {
		p.Problems = append(p.Problems, "the job cannot run: "+err.Error())
		return
	}
	guests, missing := inv.Select(j)
	for _, id := range missing {
		p.Problems = append(p.Problems, fmt.Sprintf("guest %s does not exist; remove it from the job", id))
	}
	for _, g := range guests {
		if !slices.Contains(busy, g.Node) {
			p.Parts[g.Node] = Part{ID: id, Guests: append(p.Parts[g.Node].Guests, g.ID)}
		}
	}
	if slices.ContainsFunc(busy, func(node string) bool { return before[node].Cluster }) {
		return
	}
	nodes := slices.DeleteFunc(append([]string{self}, inv.Nodes...), func(node string) bool {
		return !slices.Contains(inv.Nodes, node) || j.Node != "" && node != j.Node || !v.Online(node) ||
			slices.Contains(busy, node) || !inv.reaches(node, o.Storage)
	})
	if len(nodes) == 0 {
		if len(busy) == 0 {
			p.Problems = append(p.Problems,
				"the cluster configuration was not backed up: no node that can use the storage is online")
		}
		return
	}
	node := nodes[max(0, slices.IndexFunc(nodes, func(node string) bool { return p.Parts[node].ID != "" }))]
	p.Parts[node] = Part{ID: id, Guests: p.Parts[node].Guests, Cluster: true}
}

// GiveUp marks the unfinished parts of offline nodes as lost, and with unstarted also the parts that no node has
// started. It returns the nodes whose parts are newly lost.
func (p *Plan) GiveUp(v View, unstarted bool) (nodes []string) {
	for _, node := range slices.Sorted(maps.Keys(p.Parts)) {
		part, seen := p.Parts[node], v.Progress[node]
		started := seen.Part == part.ID
		switch {
		case part.Lost != "" || started && seen.Done:
			continue
		case started && !v.Online(node):
			part.Lost = "the node went offline during the backup of " + part.Contents()
		case !v.Online(node):
			part.Lost = "the node is offline, and did not back up " + part.Contents()
		case !started && unstarted:
			part.Lost = "the node did not start the backup of " + part.Contents() + "; check that it is online"
		default:
			continue
		}
		p.Parts[node], nodes = part, append(nodes, node)
	}
	return nodes
}

// listedGuests keeps a message readable.
const listedGuests = 20

// Contents names what the part backs up, for a message.
func (p Part) Contents() string {
	var words []string
	for _, id := range p.Guests[:min(len(p.Guests), listedGuests)] {
		words = append(words, id.String())
	}
	switch n := len(p.Guests); {
	case n == 0:
		return "the cluster configuration"
	case n == 1:
		return "guest " + words[0]
	case n > listedGuests:
		return fmt.Sprintf("guests %s and %d more", strings.Join(words, ", "), n-listedGuests)
	}
	return "guests " + strings.Join(words, ", ")
}

// Pending returns the part that node has to start now, if there is one. seen is the node's record.
func (p Plan) Pending(j Job, node string, seen Progress) (Part, bool) {
	part, ok := p.Parts[node]
	idle := seen.Part == "" || seen.Done
	return part, ok && idle && seen.Part != part.ID && (part.Lost == "" || j.RepeatMissed && j.Enabled)
}

// Status returns "" if the job has never run, [StatusRunning], [StatusOK], or the failures of the latest run.
func (p Plan) Status(v View) string {
	failures := slices.Clone(p.Problems)
	for _, node := range slices.Sorted(maps.Keys(p.Parts)) {
		part, seen := p.Parts[node], v.Progress[node]
		failure := part.Lost
		switch started := seen.Part == part.ID; {
		case started && seen.Done:
			failure = seen.Error
		case part.Lost == "", started && v.Online(node):
			return StatusRunning
		}
		if failure != "" {
			failures = append(failures, "node "+node+": "+failure)
		}
	}
	if len(failures) > 0 || p.Start == 0 {
		return strings.Join(failures, "; ")
	}
	return StatusOK
}
