package api

import (
	"cmp"
	"context"
	"hash/fnv"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// Priorities of syslog (RFC 5424).
const (
	priError = 3
	priInfo  = 6
)

// clusterLog says when the tasks of all nodes that answer began and ended, as far as the asker may see them, the newest first.
func (s *server) clusterLog(ctx context.Context, c *call) (any, error) {
	all, _, err := s.tasksOfAll(ctx, c)
	if err != nil {
		return nil, err
	}
	rows := []obj{}
	for _, tasks := range all {
		for _, t := range tasks {
			rows = append(rows, logOf(t)...)
		}
	}
	slices.SortFunc(rows, func(a, b obj) int {
		return cmp.Or(cmp.Compare(b["time"].(int64), a["time"].(int64)), cmp.Compare(a["msg"].(string), b["msg"].(string)))
	})
	return rows[:min(c.args.int("max", defaultLimit), int64(len(rows)))], nil
}

// logOf words it as Proxmox VE does, for programs that look for it.
func logOf(t model.Task) []obj {
	f, _ := parseUPID(t.UPID)
	line := func(at int64, priority int, msg string) obj {
		id := fnv.New32a() // clients tell the lines of a node apart by it
		_, _ = id.Write([]byte(msg))
		return obj{"uid": id.Sum32(), "time": at, "pri": priority, "tag": "task", "pid": f.pid, "node": t.Node, "user": t.User, "msg": msg}
	}
	out := []obj{line(t.Start, priInfo, "starting task "+t.UPID)}
	if t.End == 0 {
		return out
	}
	priority := priInfo
	if model.TaskFailed(t.ExitStatus) {
		priority = priError
	}
	return append(out, line(t.End, priority, "end task "+t.UPID+" "+t.ExitStatus))
}
