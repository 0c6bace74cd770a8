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

// clusterLog says when the tasks of all nodes that answer began and ended, as far as the asker may see them, the newest first.
func (h *Handler) clusterLog(ctx context.Context, c *rest.Call) (any, error) {
	all, _, err := h.tasksOfAll(ctx, c)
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
		return cmp.Or(cmp.Compare(b["time"].(int64), a["time"].(int64)), cmp.Compare(a["msg"].(string), b["msg"].(string)))
	})
	return rows[:min(c.Args.Int("max", defaultLimit), int64(len(rows)))], nil
}

// logOf words it as Proxmox VE does, for programs that look for it.
func logOf(t model.Task) []rest.Object {
	f, _ := parseUPID(t.UPID)
	line := func(at int64, priority int, msg string) rest.Object {
		id := fnv.New32a() // clients tell the lines of a node apart by it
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
