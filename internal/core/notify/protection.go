package notify

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// protectionDelay is how long an HA-managed guest must be down or unprotected before that is reported. Unprotected
	// means that HA would not recover it if its node failed. The delay outlasts a short operation that leaves no
	// record, such as a reboot of the guest.
	protectionDelay = 30 * time.Second
	// protectionRetention is how long a reported verdict (a result of `ha check`) is remembered after it has ended, so
	// that flapping causes only one notification.
	protectionRetention = 5 * time.Minute
	// plannedLimit is how long a planned operation suppresses notifications. It outlasts the reboot of a large server.
	plannedLimit = 10 * time.Minute
	// nodeGracePeriod is the time that a node has after its return to start its guests and update its replicas.
	nodeGracePeriod = time.Minute
)

// Operation is planned work on a node or on a guest, during which guests may be unprotected.
type Operation struct {
	Node  string
	Guest model.VMID
	// Kind distinguishes the operations on a node, each of which has its own time limit.
	Kind string
}

// Planned remembers when each operation was seen first and last.
type Planned map[Operation]struct{ first, last time.Time }

// Observe records the operations that are in progress.
func (p Planned) Observe(current []Operation, now time.Time) {
	for _, op := range current {
		seen, ok := p[op]
		if !ok {
			seen.first = now
		}
		seen.last = now
		p[op] = seen
	}
	for op, seen := range p {
		if since := now.Sub(seen.last); since > nodeGracePeriod || since > 0 && op.Node == "" {
			delete(p, op)
		}
	}
}

// explains reports whether planned work accounts for a verdict. Work on any node can leave any guest unprotected, but
// takes down only the node's own guests.
func (p Planned) explains(v doctor.Verdict, now time.Time) bool {
	for op, seen := range p {
		if now.Sub(seen.first) < plannedLimit && (op.Guest == v.VMID || op.Node == v.Node || op.Node != "" && !v.Down) {
			return true
		}
	}
	return false
}

func downKey(id model.VMID) string { return "down/" + id.String() }

// Protections reports the HA guests that are down in one notification, and those that would not be recovered (are
// unprotected) in another. Planned operations defer that, except for a guest whose start has failed.
func Protections(verdicts []doctor.Verdict, planned Planned, startFailed func(sid string) bool, now time.Time) Report {
	byKey, deferred := map[bool]map[string]doctor.Verdict{true: {}, false: {}}, map[string]bool{}
	for _, v := range verdicts {
		key := "unprotected/" + v.VMID.String()
		if v.Down {
			key = downKey(v.VMID)
		}
		if planned.explains(v, now) && (!v.Down || !startFailed(v.SID)) {
			deferred[key] = true
		} else {
			byKey[v.Down][key] = v
		}
	}
	r := Report{Type: Protection, At: now, Keep: func(key string) time.Duration {
		if deferred[key] { // the condition is only deferred, and has not ended
			return uncheckedRetention
		}
		return protectionRetention
	}}
	for _, guests := range []map[string]doctor.Verdict{byKey[true], byKey[false]} {
		r.Conditions = append(r.Conditions, Condition{
			Keys: slices.Sorted(maps.Keys(guests)), Hold: protectionDelay,
			Describe: func(keys []string) Notification {
				var fresh []doctor.Verdict
				for _, key := range keys {
					fresh = append(fresh, guests[key])
				}
				return describeVerdicts(fresh)
			},
		})
	}
	return r
}

// describeVerdicts takes verdicts that are all down or all unprotected.
func describeVerdicts(all []doctor.Verdict) Notification {
	first, p, word := all[0], problem(doctor.HAUnprotected), "unprotected"
	if first.Down {
		p, word = problem(doctor.HAGuestDown), "down"
	}
	n := Notification{
		Severity: Error, Title: fmt.Sprintf("%d HA guests are %s", len(all), word),
		Fields:  map[string]string{FieldCode: string(p.Code)},
		Message: p.Summary + "\n\n" + strings.Join(doctor.Causes(all), "\n") + "\n\n" + p.Remedy,
	}
	if len(all) == 1 {
		n.Title, n.Fields[FieldVMID] = fmt.Sprintf("HA guest %s is %s", first.VMID, word), first.VMID.String()
	}
	if !slices.ContainsFunc(all, func(v doctor.Verdict) bool { return v.Node != first.Node }) {
		n.Fields[FieldHostname] = first.Node
	}
	return n
}
