package task

import (
	"cmp"
	"context"
	"errors"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Handler serves tasks, their logs and the cluster log.
type Handler struct {
	tasks   api.Tasks
	copies  Copies // nil on a node that is not a member
	cluster api.Cluster
	members *rest.Members
}

// New returns a handler that uses the given dependencies.
func New(tasks api.Tasks, copies Copies, cluster api.Cluster, members *rest.Members) *Handler {
	return &Handler{tasks: tasks, copies: copies, cluster: cluster, members: members}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	return []rest.Route{
		h.orCopy(false, rest.OnNode("GET /nodes/{node}/tasks", h.taskList, rest.Count("start"), rest.Count("limit"),
			rest.Flag("errors"), rest.VMID(), rest.Text("typefilter"), rest.Text("statusfilter"),
			rest.Text("userfilter"), rest.Count("since"), rest.Count("until"),
			rest.OneOf("source", "archive", "active", "all"))),
		rest.MemberOnly(rest.Handle("GET /cluster/tasks", h.clusterTasks)),
		rest.MemberOnly(rest.Handle("GET /cluster/log", h.clusterLog, rest.Integer("max", 1, math.MaxInt64))),
		h.orCopy(true, rest.OnNode("GET /nodes/{node}/tasks/{upid}/status", h.taskStatus)),
		h.orCopy(false, h.logRoute()),
		rest.OnNode("DELETE /nodes/{node}/tasks/{upid}", h.taskCancel),
		rest.MemberOnly(rest.Handle("GET /sauh/tasks", h.allTasks)),
		h.orCopy(false, rest.OnNode("GET /sauh/nodes/{node}/tasks", h.nodeTasks)),
		h.orCopy(true, rest.OnNode("GET /sauh/nodes/{node}/tasks/{upid}",
			func(ctx context.Context, c *rest.Call) (any, error) { return h.task(ctx, c) })),
	}
}

func (h *Handler) nodeTasks(ctx context.Context, c *rest.Call) (any, error) {
	tasks, err := h.of(c).ListTasks(ctx)
	return rest.OrEmpty(visibleTasks(c, c.Node, tasks), err)
}

// defaultLimit is the default page size for tasks and log lines, as in Proxmox VE.
const defaultLimit = 50

// upidFields are the numbers that a UPID carries.
type upidFields struct {
	pid, pstart int64
}

func parseUPID(upid string) (upidFields, bool) {
	re := regexp.MustCompile(`^UPID:[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?:([0-9A-Fa-f]{8}):([0-9A-Fa-f]{8,` +
		`9}):[0-9A-Fa-f]{8}:[^:\s/\x00-\x1f]+:[^:\s/\x00-\x1f]*:[^:\s/\x00-\x1f]+:$`)
	m := re.FindStringSubmatch(upid)
	if m == nil {
		return upidFields{}, false
	}
	pid, _ := strconv.ParseInt(m[1], 16, 64) // the expression admits hexadecimal only
	pstart, _ := strconv.ParseInt(m[2], 16, 64)
	return upidFields{pid, pstart}, true
}

func taskRow(t model.Task) rest.Object {
	f, _ := parseUPID(t.UPID)
	return rest.Object{
		"upid": t.UPID, "node": t.Node, "type": t.Type, "id": t.ID, "user": t.User,
		"pid": f.pid, "pstart": f.pstart, "starttime": t.Start,
	}
}

// withTokenID splits the name of an API token into its user and its ID, as Proxmox VE does for a node's tasks.
func withTokenID(row rest.Object) rest.Object {
	name, _ := row["user"].(string)
	if i := strings.LastIndex(name, "!"); i > strings.LastIndex(name, "@") {
		row["user"], row["tokenid"] = name[:i], name[i+1:]
	}
	return row
}

// taskList lists this node's tasks, newest first.
func (h *Handler) taskList(ctx context.Context, c *rest.Call) (any, error) {
	for _, status := range statusFilter(c.Args) {
		if !slices.Contains([]string{"ok", "warning", "error", "unknown"}, status) {
			return nil, rest.InvalidParam("statusfilter", "invalid status %q; use ok, warning, error or unknown",
				status)
		}
	}
	tasks, err := h.of(c).ListTasks(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(tasks, newestFirst)
	rows := []rest.Object{}
	for _, t := range tasks {
		if !wantTask(t, c.Args) || mayAccessTask(c, t.UPID, "Sys.Audit") != nil {
			continue
		}
		row := withTokenID(listedTask(t))
		if t.End == 0 { // only here: in the cluster's list, clients recognize a running task by the missing status
			row["status"] = "RUNNING"
		}
		rows = append(rows, row)
	}
	total := len(rows)
	rows = rows[min(c.Args.Int("start", 0), int64(total)):]
	if limit := c.Args.Int("limit", defaultLimit); limit > 0 && limit < int64(len(rows)) {
		rows = rows[:limit]
	}
	return rest.WithTotal(rows, total), nil
}

// tasksByNode returns the tasks that the caller may see on each node, and the online nodes that did not respond. Those
// of offline nodes are copies.
func (h *Handler) tasksByNode(
	ctx context.Context, c *rest.Call,
) (all map[string][]model.Task, unresponsive []string, err error) {
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, nil, err
	}
	all = h.members.QueryAll(ctx, rest.Reachable(st), func(node string) string {
		return "/sauh/nodes/" + node + "/tasks"
	}, h.tasks.ListTasks)
	for _, node := range rest.Reachable(st) {
		tasks, ok := all[node]
		if !ok {
			unresponsive = append(unresponsive, node)
			continue
		}
		all[node] = visibleTasks(c, node, tasks)
	}
	for _, n := range st.Nodes {
		if !n.Online && n.Name != st.Local {
			tasks, _ := h.copies.Of(n.Name).ListTasks(ctx) // copies are in memory
			all[n.Name] = visibleTasks(c, n.Name, tasks)
		}
	}
	return all, unresponsive, nil
}

// visibleTasks keeps the tasks that the caller started or may audit on their node.
func visibleTasks(c *rest.Call, node string, tasks []model.Task) []model.Task {
	return slices.DeleteFunc(tasks, func(t model.Task) bool {
		return mayAccessTask(&rest.Call{Caller: c.Caller, Node: node}, t.UPID, "Sys.Audit") != nil
	})
}

func (h *Handler) allTasks(ctx context.Context, c *rest.Call) (any, error) {
	all, unresponsive, err := h.tasksByNode(ctx, c)
	if err != nil {
		return nil, err
	}
	list := api.TaskList{Tasks: []model.Task{}, Unresponsive: unresponsive}
	for _, tasks := range all {
		list.Tasks = append(list.Tasks, tasks...)
	}
	// Start times are whole seconds. Within one, a node's tasks keep the order in which it lists them.
	slices.SortStableFunc(list.Tasks, func(a, b model.Task) int {
		return cmp.Or(newestFirst(a, b), cmp.Compare(a.Node, b.Node))
	})
	return list, nil
}

// maxTasksPerNode bounds each node's tasks in the cluster's list, roughly as in Proxmox VE.
const maxTasksPerNode = 25

// clusterTasks returns the newest tasks that the caller may see on all nodes.
func (h *Handler) clusterTasks(ctx context.Context, c *rest.Call) (any, error) {
	all, _, err := h.tasksByNode(ctx, c)
	if err != nil {
		return nil, err
	}
	rows := []rest.Object{}
	for _, tasks := range all {
		slices.SortStableFunc(tasks, newestFirst)
		for _, t := range tasks[:min(maxTasksPerNode, len(tasks))] {
			rows = append(rows, listedTask(t))
		}
	}
	slices.SortFunc(rows, func(a, b rest.Object) int {
		return cmp.Or(cmp.Compare(b["starttime"].(int64), a["starttime"].(int64)),
			cmp.Compare(a["upid"].(string), b["upid"].(string)))
	})
	return rows, nil
}

func newestFirst(a, b model.Task) int { return cmp.Compare(b.Start, a.Start) }

// listedTask returns a task's row, with the end time and status if it has finished.
func listedTask(t model.Task) rest.Object {
	o := taskRow(t)
	if t.End != 0 {
		o["endtime"], o["status"] = t.End, t.ExitStatus
	}
	return o
}

func statusFilter(a rest.Args) []string { return pveconf.SplitList(strings.ToLower(a["statusfilter"])) }

// statusClass is the value of statusfilter that selects a task. That of a running task is unknown.
func statusClass(exitStatus string) string {
	switch {
	case exitStatus == "OK":
		return "ok"
	case exitStatus == "":
		return "unknown"
	case model.TaskFailed(exitStatus):
		return "error"
	}
	return "warning"
}

func wantTask(t model.Task, a rest.Args) bool {
	source, running := a["source"], t.End == 0
	switch {
	case source == "active" && !running:
	case source != "active" && source != "all" && running: // archive is the default
	case a.Bool("errors") && statusClass(t.ExitStatus) == "ok":
	case !a.Bool("errors") && len(statusFilter(a)) > 0 && !slices.Contains(statusFilter(a), statusClass(t.ExitStatus)):
	case a.Has("vmid") && (t.ID != a["vmid"] || t.Former):
	case a.Has("typefilter") && t.Type != a["typefilter"]:
	case a.Has("userfilter") && !strings.Contains(strings.ToLower(t.User), strings.ToLower(a["userfilter"])):
	case a.Has("since") && t.Start < a.Int("since", 0):
	case a.Has("until") && t.Start > a.Int("until", 0):
	default:
		return true
	}
	return false
}

// noTask returns status 400, which clients treat as "not known yet, retry".
func noTask() error {
	e := rest.InvalidParam("upid", "no such task")
	e.Kind = api.KindOf(model.ErrNotFound)
	return e
}

// checkUPID returns the task ID in the path if the caller started the task or has privilege on the node.
func checkUPID(c *rest.Call, privilege string) (string, error) {
	upid := c.Args["upid"]
	if _, ok := parseUPID(upid); !ok {
		return "", rest.InvalidParam("upid", "unable to parse worker upid '%s'", upid)
	}
	return upid, mayAccessTask(c, upid, privilege)
}

func (h *Handler) task(ctx context.Context, c *rest.Call) (model.Task, error) {
	upid, err := checkUPID(c, "Sys.Audit")
	if err != nil {
		return model.Task{}, err
	}
	t, err := h.of(c).Task(ctx, upid)
	if errors.Is(err, model.ErrNotFound) {
		return t, noTask()
	}
	return t, err
}

func (h *Handler) taskStatus(ctx context.Context, c *rest.Call) (any, error) {
	t, err := h.task(ctx, c)
	if err != nil {
		return nil, err
	}
	o := withTokenID(taskRow(t))
	o["status"] = "running"
	if t.End != 0 {
		o["status"], o["exitstatus"] = "stopped", t.ExitStatus
	}
	return o, nil
}

// taskLog never returns an empty log, because a client gives up after three in a row.
func (h *Handler) taskLog(ctx context.Context, c *rest.Call) (any, error) {
	upid, err := checkUPID(c, "Sys.Audit")
	if err != nil {
		return nil, err
	}
	start, limit := int(c.Args.Int("start", 0)), int(c.Args.Int("limit", defaultLimit))
	lines, total, err := h.of(c).TaskLog(ctx, upid, start, limit)
	if errors.Is(err, model.ErrNotFound) {
		return nil, noTask()
	}
	if err != nil {
		return nil, err
	}
	if total == 0 {
		return rest.WithTotal([]api.LogLine{{N: 1, T: "no content"}}, 1), nil
	}
	if lines == nil {
		lines = []api.LogLine{}
	}
	return rest.WithTotal(lines, total), nil
}

func (h *Handler) taskCancel(ctx context.Context, c *rest.Call) (any, error) {
	upid, err := checkUPID(c, "Sys.Modify")
	if err != nil {
		return nil, err
	}
	err = h.tasks.CancelTask(ctx, upid)
	if errors.Is(err, model.ErrNotFound) {
		return nil, noTask()
	}
	return nil, err
}

// mayAccessTask returns nil if the caller or one of its tokens started the task, or the caller has privilege on its
// node. The user in the task ID can be trusted, because an ID with another name matches no task.
func mayAccessTask(c *rest.Call, upid, privilege string) error {
	if rest.StartedTask(c.Caller, upid) {
		return nil
	}
	return c.Caller.Need("/nodes/"+c.Node, privilege)
}
