package api

import (
	"cmp"
	"context"
	"errors"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

func (s *server) taskRoutes() []route {
	return []route{
		onNode("GET /nodes/{node}/tasks", s.taskList, count("start"), count("limit"), flag("errors"), vmidParam(), text("typefilter"),
			text("userfilter"), count("since"), count("until"), oneOf("source", "archive", "active", "all")),
		s.ofMember(here("GET /cluster/tasks", s.clusterTasks)),
		s.ofMember(here("GET /cluster/log", s.clusterLog, integer("max", 1, math.MaxInt64))),
		onNode("GET /nodes/{node}/tasks/{upid}/status", s.taskStatus),
		onNode("GET /nodes/{node}/tasks/{upid}/log", s.taskLog, count("start"), count("limit")),
		onNode("DELETE /nodes/{node}/tasks/{upid}", s.taskCancel),
		s.ofMember(here("GET /sauh/tasks", s.allTasks)),
		onNode("GET /sauh/nodes/{node}/tasks", func(ctx context.Context, c *call) (any, error) {
			tasks, err := s.b.Tasks.ListTasks(ctx)
			return orEmpty(s.seenTasks(c, c.node, tasks), err)
		}),
		onNode("GET /sauh/nodes/{node}/tasks/{upid}", func(ctx context.Context, c *call) (any, error) { return s.task(ctx, c) }),
	}
}

// defaultLimit is how many tasks or log lines come at a time if nobody asks for more, as in Proxmox VE.
const defaultLimit = 50

// upidFields are the numbers that a UPID carries.
type upidFields struct {
	pid, pstart int64
}

func parseUPID(upid string) (upidFields, bool) {
	re := regexp.MustCompile(`^UPID:[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?:([0-9A-Fa-f]{8}):([0-9A-Fa-f]{8,9}):[0-9A-Fa-f]{8}:[^:\s/\x00-\x1f]+:[^:\s/\x00-\x1f]*:[^:\s/\x00-\x1f]+:$`)
	m := re.FindStringSubmatch(upid)
	if m == nil {
		return upidFields{}, false
	}
	pid, _ := strconv.ParseInt(m[1], 16, 64) // the expression admits hexadecimal only
	pstart, _ := strconv.ParseInt(m[2], 16, 64)
	return upidFields{pid, pstart}, true
}

func taskRow(t model.Task) obj {
	f, _ := parseUPID(t.UPID)
	return obj{
		"upid": t.UPID, "node": t.Node, "type": t.Type, "id": t.ID, "user": t.User,
		"pid": f.pid, "pstart": f.pstart, "starttime": t.Start,
	}
}

// taskList prints the newest first.
func (s *server) taskList(ctx context.Context, c *call) (any, error) {
	tasks, err := s.b.Tasks.ListTasks(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(tasks, newestFirst)
	rows := []obj{}
	for _, t := range tasks {
		if !wantTask(t, c.args) || s.mayTask(c, t.UPID, "Sys.Audit") != nil {
			continue
		}
		rows = append(rows, listedTask(t))
	}
	total := len(rows)
	rows = rows[min(c.args.int("start", 0), int64(total)):]
	if limit := c.args.int("limit", defaultLimit); limit > 0 && limit < int64(len(rows)) {
		rows = rows[:limit]
	}
	return withTotal{rows, total}, nil
}

// tasksOfAll has those of all nodes that answer, as far as the asker may see them; silent are the nodes that should answer, too.
func (s *server) tasksOfAll(ctx context.Context, c *call) (all map[string][]model.Task, silent []string, err error) {
	st, err := s.b.Cluster.Status(ctx)
	if err != nil {
		return nil, nil, err
	}
	all = askAll(ctx, s, answering(st), func(node string) string { return "/sauh/nodes/" + node + "/tasks" }, s.b.Tasks.ListTasks)
	for _, node := range answering(st) {
		tasks, ok := all[node]
		if !ok {
			silent = append(silent, node)
			continue
		}
		all[node] = s.seenTasks(c, node, tasks)
	}
	return all, silent, nil
}

// seenTasks leaves those that the asker began himself or may see on their node.
func (s *server) seenTasks(c *call, node string, tasks []model.Task) []model.Task {
	return slices.DeleteFunc(tasks, func(t model.Task) bool {
		return s.mayTask(&call{who: c.who, node: node}, t.UPID, "Sys.Audit") != nil
	})
}

// TaskList has the tasks of all nodes but the silent ones, the newest first.
type TaskList struct {
	Tasks  []model.Task `json:"tasks"`
	Silent []string     `json:"silent,omitempty"`
}

func (s *server) allTasks(ctx context.Context, c *call) (any, error) {
	all, silent, err := s.tasksOfAll(ctx, c)
	if err != nil {
		return nil, err
	}
	list := TaskList{Tasks: []model.Task{}, Silent: silent}
	for _, tasks := range all {
		list.Tasks = append(list.Tasks, tasks...)
	}
	slices.SortFunc(list.Tasks, func(a, b model.Task) int { return cmp.Or(newestFirst(a, b), cmp.Compare(a.UPID, b.UPID)) })
	return list, nil
}

// newestOfEach is how many tasks of each node the cluster's list has: about as many as in Proxmox VE.
const newestOfEach = 25

// clusterTasks has the newest tasks of all nodes that answer, as far as the asker may see them.
func (s *server) clusterTasks(ctx context.Context, c *call) (any, error) {
	all, _, err := s.tasksOfAll(ctx, c)
	if err != nil {
		return nil, err
	}
	rows := []obj{}
	for _, tasks := range all {
		slices.SortStableFunc(tasks, newestFirst)
		for _, t := range tasks[:min(newestOfEach, len(tasks))] {
			rows = append(rows, listedTask(t))
		}
	}
	slices.SortFunc(rows, func(a, b obj) int {
		return cmp.Or(cmp.Compare(b["starttime"].(int64), a["starttime"].(int64)), cmp.Compare(a["upid"].(string), b["upid"].(string)))
	})
	return rows, nil
}

func newestFirst(a, b model.Task) int { return cmp.Compare(b.Start, a.Start) }

// listedTask has an end if there was one.
func listedTask(t model.Task) obj {
	o := taskRow(t)
	if t.End != 0 {
		o["endtime"], o["status"] = t.End, t.ExitStatus
	}
	return o
}

func wantTask(t model.Task, a args) bool {
	source, running := a["source"], t.End == 0
	switch {
	case source == "active" && !running:
	case source != "active" && source != "all" && running: // archive is the default
	case a.bool("errors") && (running || !model.TaskFailed(t.ExitStatus)):
	case a.has("vmid") && t.ID != a["vmid"]:
	case a.has("typefilter") && t.Type != a["typefilter"]:
	case a.has("userfilter") && !strings.Contains(t.User, a["userfilter"]):
	case a.has("since") && t.Start < a.int("since", 0):
	case a.has("until") && t.Start > a.int("until", 0):
	default:
		return true
	}
	return false
}

// noTask is status 400, which clients take for "not known yet, ask again".
func noTask() error {
	e := invalidParam("upid", "no such task")
	e.kind = KindOf(model.ErrNotFound)
	return e
}

// checkUPID gives the task that the path names, if the asker began it himself or has privilege on the node.
func (s *server) checkUPID(c *call, privilege string) (string, error) {
	upid := c.args["upid"]
	if _, ok := parseUPID(upid); !ok {
		return "", invalidParam("upid", "unable to parse worker upid '%s'", upid)
	}
	return upid, s.mayTask(c, upid, privilege)
}

func (s *server) task(ctx context.Context, c *call) (model.Task, error) {
	upid, err := s.checkUPID(c, "Sys.Audit")
	if err != nil {
		return model.Task{}, err
	}
	t, err := s.b.Tasks.Task(ctx, upid)
	if errors.Is(err, model.ErrNotFound) {
		return t, noTask()
	}
	return t, err
}

func (s *server) taskStatus(ctx context.Context, c *call) (any, error) {
	t, err := s.task(ctx, c)
	if err != nil {
		return nil, err
	}
	o := taskRow(t)
	o["status"] = "running"
	if t.End != 0 {
		o["status"], o["exitstatus"] = "stopped", t.ExitStatus
	}
	return o, nil
}

// taskLog is never empty: a client gives up when it is, three times in a row.
func (s *server) taskLog(ctx context.Context, c *call) (any, error) {
	upid, err := s.checkUPID(c, "Sys.Audit")
	if err != nil {
		return nil, err
	}
	start, limit := int(c.args.int("start", 0)), int(c.args.int("limit", defaultLimit))
	lines, total, err := s.b.Tasks.TaskLog(ctx, upid, start, limit)
	if errors.Is(err, model.ErrNotFound) {
		return nil, noTask()
	}
	if err != nil {
		return nil, err
	}
	if total == 0 {
		return withTotal{[]LogLine{{N: 1, T: "no content"}}, 1}, nil
	}
	if lines == nil {
		lines = []LogLine{}
	}
	return withTotal{lines, total}, nil
}

func (s *server) taskCancel(ctx context.Context, c *call) (any, error) {
	upid, err := s.checkUPID(c, "Sys.Modify")
	if err != nil {
		return nil, err
	}
	err = s.b.Tasks.CancelTask(ctx, upid)
	if errors.Is(err, model.ErrNotFound) {
		return nil, noTask()
	}
	return nil, err
}
