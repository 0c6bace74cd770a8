package notify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// historyWait is how long the HA manager has to add a fencing to the failover history, which has the details.
	historyWait = 5 * time.Second
	// listedGuests keeps a failover's message readable.
	listedGuests = 50
)

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// Fencings reports the nodes that were fenced, except after an orderly shutdown.
func Fencings(history ha.Failovers, live map[string]model.Live, now time.Time) Report {
	r := Report{Type: Fencing, At: now}
	add := func(node string, epoch uint64, hold time.Duration, details string) {
		r.Conditions = append(r.Conditions, Condition{
			Keys: []string{fmt.Sprintf("%s/%d", node, epoch)}, Hold: hold,
			Describe: func([]string) Notification {
				return Notification{
					Severity: Error, Title: "Node " + node + " was fenced",
					Fields: map[string]string{FieldHostname: node},
					Data:   map[string]any{"failed-node": node},
					Message: "Node " + node + " stopped responding and was fenced." + details +
						"\n\nHA now recovers its guests where it can; see 'sauh ha status'.",
				}
			},
		})
	}
	for _, f := range history {
		if f.FencedMS == 0 || f.Shutdown {
			continue
		}
		method := "expiry of its lease"
		if f.Method != "" {
			method = "fence device " + f.Method
		}
		add(f.Node, f.Epoch, 0, fmt.Sprintf("\n\nLast seen: %s\nFenced: %s\nConfirmed by: %s",
			formatTime(time.UnixMilli(f.LastSeenMS)), formatTime(time.UnixMilli(f.FencedMS)), method))
	}
	for _, node := range slices.Sorted(maps.Keys(live)) {
		if l := live[node]; l.Fenced && !l.CleanShutdown {
			add(node, l.Epoch, historyWait, "")
		}
	}
	return r
}

// Replications reports the jobs whose last sync failed, by job ID. A job counts as new again after a successful sync.
func Replications(jobs map[string]model.ReplicationState, now time.Time) Report {
	r := Report{Type: Replication, At: now}
	for _, id := range slices.Sorted(maps.Keys(jobs)) {
		job := jobs[id]
		if job.Synchronous.Status != "" {
			r.Conditions = append(r.Conditions, synchronousFailure(id, job))
			continue
		}
		if job.Failures == 0 {
			continue
		}
		r.Conditions = append(r.Conditions, Condition{
			Keys: []string{fmt.Sprintf("%s/%d", id, job.Sync)},
			Describe: func([]string) Notification {
				vmid, _, _ := strings.Cut(id, "-")
				last := "none"
				if job.Sync != 0 {
					last = formatTime(time.Unix(job.Sync, 0))
				}
				return Notification{
					Severity: Error, Title: "Replication job " + id + " failed",
					Fields: map[string]string{FieldHostname: job.Source, FieldJob: id, FieldVMID: vmid},
					Data:   replicationData(id, job),
					Message: fmt.Sprintf("Node %s could not replicate guest %s: %s\n\nLast successful sync: %s\n\n"+
						"The job is retried, and not reported again until it has succeeded. "+
						"See 'sauh replication list'.",
						job.Source, vmid, job.Error, last),
				}
			},
		})
	}
	return r
}

func replicationData(id string, job model.ReplicationState) map[string]any {
	return map[string]any{
		"job-id": id, "job-target": job.Target, "last-sync": job.Sync, "failure-count": job.Failures,
		"error": job.Error,
	}
}

// synchronousFailure has a key for a job's failure and one for the pause of its guest. A planned resync has neither.
func synchronousFailure(id string, job model.ReplicationState) Condition {
	var c Condition
	s := job.Synchronous
	if job.Failures > 0 {
		c.Keys = append(c.Keys, id+"/failed")
	}
	if s.Paused && job.Failures > 0 { // every start pauses the guest for a moment
		c.Keys = append(c.Keys, id+"/paused")
	}
	c.Describe = func([]string) Notification {
		vmid, _, _ := strings.Cut(id, "-")
		title, last, p := "Replication job "+id+" failed", "never", problem(doctor.ReplicaStale)
		if s.Paused {
			title, p = title+", and guest "+vmid+" is paused", problem(doctor.ReplicaPaused)
		}
		if s.Since != 0 {
			last = formatTime(time.Unix(s.Since, 0))
		}
		return Notification{
			Severity: Error, Title: title,
			Fields: map[string]string{FieldHostname: job.Source, FieldJob: id, FieldVMID: vmid},
			Data:   replicationData(id, job),
			Message: fmt.Sprintf("Node %s could not replicate guest %s to node %s: %s\n\n%s\n\nLast in sync: %s\n\n%s",
				job.Source, vmid, job.Target, cmp.Or(job.Error, "the replica is unavailable"), p.Summary, last,
				strings.ReplaceAll(p.Remedy, "JOB", id)),
		}
	}
	return c
}

// Alarms maps each guest that ran on two nodes at once (a double run) to the text of one node's unacknowledged alarm.
type Alarms map[model.VMID]string

// offlineRetention is how long an alarm is remembered while all nodes that raised it are offline, as during a reboot.
const offlineRetention = 15 * time.Minute

// DoubleRuns reports each guest for which an online node has an alarm.
func DoubleRuns(byNode map[string]Alarms, online func(node string) bool, now time.Time) Report {
	r, keep := Report{Type: DoubleRun, At: now}, map[string]time.Duration{}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, id := range slices.Sorted(maps.Keys(byNode[node])) {
			if !online(node) {
				keep[id.String()] = offlineRetention
				continue
			}
			r.Conditions = append(r.Conditions, Condition{
				Keys: []string{id.String()},
				Describe: func([]string) Notification {
					return Notification{
						Severity: Error, Title: "Guest " + id.String() + " ran on two nodes at the same time",
						Fields:  map[string]string{FieldHostname: node, FieldVMID: id.String()},
						Message: byNode[node][id] + "\n\n" + problem(doctor.GuestTwice).Remedy,
					}
				},
			})
		}
	}
	r.Keep = func(key string) time.Duration { return keep[key] }
	return r
}

func problem(code doctor.Code) doctor.Problem {
	all := doctor.Problems()
	return all[slices.IndexFunc(all, func(p doctor.Problem) bool { return p.Code == code })]
}

// uncheckedRetention is how long an error of a node is remembered while `sauh doctor` cannot check that node
// completely.
const uncheckedRetention = 24 * time.Hour

// DoctorErrors reports the errors of one run of `sauh doctor`, which examined nodes. An error is reported if another
// run, at least confirm later, still finds it. It is forgotten when two such runs do not. Double runs (a guest on two
// nodes), the loss of quorum, paused guests, disk faults and HA guests that are down have their own reports.
func DoctorErrors(findings []doctor.Finding, nodes []doctor.Node, confirm time.Duration, now time.Time) Report {
	r := Report{Type: Doctor, At: now}
	for _, f := range findings {
		own := slices.Contains([]doctor.Code{
			doctor.GuestTwice, doctor.NoQuorum, doctor.ReplicaPaused, doctor.GuestIOHeld, doctor.GuestReadOnly,
			doctor.HAGuestDown,
		}, f.Code)
		if f.Severity != doctor.Error || own {
			continue
		}
		c, suffix := Condition{Hold: confirm}, "/"+string(f.Code)+"/"+subject(f)
		for _, node := range f.Nodes {
			c.Keys = append(c.Keys, node+suffix)
		}
		if len(f.Nodes) == 0 {
			c.Keys = []string{suffix}
		}
		c.Describe = func([]string) Notification { return describeFinding(f) }
		r.Conditions = append(r.Conditions, c)
	}
	r.Keep = func(key string) time.Duration {
		node, _, _ := strings.Cut(key, "/")
		i := slices.IndexFunc(nodes, func(n doctor.Node) bool { return n.Name == node })
		if node != "" && (i < 0 || nodes[i].Starting || len(nodes[i].Unchecked) > 0 && !isUnreachableError(key)) {
			return uncheckedRetention
		}
		return confirm
	}
	return r
}

// isUnreachableError reports whether the error with this key says that a node is off or unresponsive, so that any
// response from the node shows that it has ended.
func isUnreachableError(key string) bool {
	return strings.Contains(key, "/"+string(doctor.NodeOff)+"/") ||
		strings.Contains(key, "/"+string(doctor.NodeUnresponsive)+"/")
}

// subject distinguishes findings with the same code on one node. The rest of a reason has figures that change.
func subject(f doctor.Finding) string {
	switch f.Code {
	case doctor.StorageLost, doctor.DiskFull, doctor.DiskFails, doctor.NotificationsFail:
		name, _, _ := strings.Cut(f.Reason, ": ")
		return name
	case doctor.LinkDown, doctor.AddressMissing, doctor.AddressTwice:
		return f.Reason
	case doctor.PathDown, doctor.PathMTU:
		if strings.Contains(f.Reason, "on the "+doctor.Management+" network") {
			return doctor.Management
		}
	default:
	}
	return ""
}

func describeFinding(f doctor.Finding) Notification {
	n := Notification{
		Severity: Error, Title: f.Summary, Message: f.Summary, Fields: map[string]string{FieldCode: string(f.Code)},
	}
	if len(f.Nodes) > 0 {
		n.Title = strings.Join(f.Nodes, ", ") + ": " + f.Summary
		n.Message += "\n\nNodes: " + strings.Join(f.Nodes, ", ")
		n.Fields[FieldHostname] = f.Nodes[0]
	}
	if f.Reason != "" {
		n.Message += "\n\nDetails: " + f.Reason
	}
	n.Message += "\n\n" + f.Remedy + "\n\nRun 'sauh doctor' for the current state."
	return n
}

// QuorumLost reports that a node has had no quorum since the given time.
func QuorumLost(node string, since, now time.Time) Report {
	p := problem(doctor.NoQuorum)
	return Report{Type: Doctor, At: now, Conditions: []Condition{{
		Keys: []string{node + "/" + string(p.Code)},
		Describe: func([]string) Notification {
			return describeFinding(doctor.Finding{
				Code: p.Code, Nodes: []string{node}, Summary: p.Summary, Remedy: p.Remedy,
				Reason: fmt.Sprintf("%s has not reached a majority since %s; if only it is cut off, "+
					"the other nodes continue",
					node, formatTime(since)),
			})
		},
	}}}
}

// WritesRefused reports that the store (the cluster's etcd) has had quorum but has refused a node's writes since the
// given time.
func WritesRefused(node string, refusal error, since, now time.Time) Report {
	return Report{Type: Doctor, At: now, Conditions: []Condition{{
		Keys: []string{node + "/writes-refused"},
		Describe: func([]string) Notification {
			return Notification{
				Severity: Error, Title: node + ": The configuration store refuses changes.",
				Fields: map[string]string{FieldHostname: node},
				Message: fmt.Sprintf("Node %s has been unable to write to the configuration store since %s: %v\n\n"+
					"Other notifications wait until it can. Run 'sauh doctor' for the cause.", node, formatTime(since),
					refusal),
			}
		},
	}}}
}
