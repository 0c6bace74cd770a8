package task

import (
	"cmp"
	"context"
	"hash/fnv"
	"slices"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Priorities of syslog (RFC 5424).
const (
	priError = 3
	priInfo  = 6
)

// clusterLog returns the starts and ends of the tasks that the caller may see on all nodes, newest first.
func (h *Handler) clusterLog(ctx context.Context, c *rest.Call) (any, error) {
	all, _, err := h.tasksByNode(ctx, c)
	if err != nil {
		return nil, err
	}
	rows := []rest.Object{}
	for _, tasks := range all {
		for _, t := range tasks {
			rows = append(rows, logOf(t)...)
		}
	}
	slices.SortFunc(rows, func(a, b rest.Object) int {
		return cmp.Or(cmp.Compare(b["time"].(int64), a["time"].(int64)),
			cmp.Compare(a["msg"].(string), b["msg"].(string)))
	})
	return rows[:min(c.Args.Int("max", defaultLimit), int64(len(rows)))], nil
}

// logOf returns a task's log entries in Proxmox VE's wording, which programs match.
func logOf(t model.Task) []rest.Object {
	f, _ := parseUPID(t.UPID)
	line := func(at int64, priority int, msg string) rest.Object {
		id := fnv.New32a() // clients identify a node's entries by it
		_, _ = id.Write([]byte(msg))
		return rest.Object{
			"uid": id.Sum32(), "time": at, "pri": priority, "tag": "task", "pid": f.pid, "node": t.Node,
			"user": t.User, "msg": msg,
		}
	}
	out := []rest.Object{line(t.Start, priInfo, "starting task "+t.UPID)}
	if t.End == 0 {
		return out
	}
	priority := priInfo
	if model.TaskFailed(t.ExitStatus) {
		priority = priError
	}
	return append(out, line(t.End, priority, "end task "+t.UPID+" "+t.ExitStatus))
}
