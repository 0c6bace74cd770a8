package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// outcomeWait is how long a failover's notification waits for its guests to start.
const outcomeWait = time.Minute

// Failovers reports the guests that HA recovered from fenced nodes and those that stayed down, in one notification for
// each node. name returns a guest's name, or "".
func Failovers(history ha.Failovers, name func(model.VMID) string, now time.Time) Report {
	r := Report{Type: Failover, At: now}
	for _, f := range history {
		c := Condition{Covers: map[string]string{}}
		for _, g := range f.Down {
			c.Keys, c.Hold = append(c.Keys, strandedKey(g)), historyWait // the recoveries may be recorded later
			c.Covers[strandedKey(g)] = Protection + "/" + downKey(g.VMID)
		}
		for _, g := range f.Guests {
			c.Keys = append(c.Keys, recoveryKey(g))
			if g.Outcome == "" {
				c.Hold = outcomeWait
			}
			if g.Outcome == ha.OutcomeError {
				c.Covers[recoveryKey(g)] = Protection + "/" + downKey(g.VMID)
			}
		}
		c.Describe = func(keys []string) Notification {
			fresh := f
			fresh.Guests = slices.DeleteFunc(slices.Clone(f.Guests), func(g ha.Recovery) bool {
				return !slices.Contains(keys, recoveryKey(g))
			})
			fresh.Down = slices.DeleteFunc(slices.Clone(f.Down), func(g ha.Stranded) bool {
				return !slices.Contains(keys, strandedKey(g))
			})
			return describeFailover(fresh, name)
		}
		r.Conditions = append(r.Conditions, c)
	}
	return r
}

// recoveryKey changes if the guest fails to start, so that this is reported even after the recovery was.
func recoveryKey(g ha.Recovery) string {
	key := fmt.Sprintf("%d/%d", g.VMID, g.RecoveredMS)
	if g.Outcome == ha.OutcomeError {
		key += "/error"
	}
	return key
}

func strandedKey(g ha.Stranded) string { return fmt.Sprintf("%d/%d/down", g.VMID, g.SinceMS) }

func describeFailover(f ha.Failover, name func(model.VMID) string) Notification {
	var ids []model.VMID
	line := func(id model.VMID, outcome, reason string) string {
		ids = append(ids, id)
		guest := "Guest " + id.String()
		if name := name(id); name != "" {
			guest += " (" + OneLine(name) + ")"
		}
		return strings.TrimSuffix(guest+": "+outcome+": "+OneLine(reason), ": ")
	}
	var down, others []string
	for _, g := range f.Down {
		down = append(down, line(g.VMID, "stayed down on "+f.Node, g.Reason))
	}
	for _, g := range f.Guests {
		if text := line(g.VMID, describeRecovery(g), g.Reason); g.Outcome == ha.OutcomeError {
			down = append(down, text)
		} else {
			others = append(others, text)
		}
	}
	n, cause := Notification{Severity: Warning, Fields: map[string]string{FieldHostname: f.Node}}, "failed"
	if f.Shutdown {
		n.Severity, cause = Notice, "was shut down"
	}
	if len(ids) == 1 {
		n.Fields[FieldVMID] = ids[0].String()
	}
	if len(down) > 0 {
		n.Severity = Error
	}
	switch {
	case len(down) > 0 && len(ids) == 1:
		n.Title = fmt.Sprintf("Failover from node %s: guest %s stayed down", f.Node, ids[0])
	case len(down) > 0:
		n.Title = fmt.Sprintf("Failover from node %s: %d of %d guests stayed down", f.Node, len(down), len(ids))
	case len(ids) == 1:
		n.Title = fmt.Sprintf("Failover of guest %s from node %s", ids[0], f.Node)
	default:
		n.Title = fmt.Sprintf("Failover of %d guests from node %s", len(ids), f.Node)
	}
	lines := slices.Concat(down, others)
	if len(lines) > listedGuests {
		lines = append(lines[:listedGuests], fmt.Sprintf("and %d more", len(lines)-listedGuests))
	}
	n.Message = fmt.Sprintf("Node %s %s. Its HA guests:\n\n%s\n\nSee 'sauh ha failovers'.",
		f.Node, cause, strings.Join(lines, "\n"))
	return n
}

func describeRecovery(g ha.Recovery) string {
	text := cmp.Or(map[ha.Outcome]string{
		ha.OutcomeStarted: "started", ha.OutcomeStopped: "stopped, as requested,", ha.OutcomeError: "failed to start",
		ha.OutcomeRemoved: "removed from HA before it started",
	}[g.Outcome], "not started yet") + " on " + g.To
	switch {
	case g.Replica && g.LostSeconds == 0:
		text += ", from a replica; no data is lost"
	case g.Replica:
		text += fmt.Sprintf(", from a replica; up to %.0f s of writes are lost", g.LostSeconds)
	}
	return text
}
