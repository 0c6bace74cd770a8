package task

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Copies has the copies of every node's tasks, which are read while a node is down.
type Copies interface {
	Online(node string) bool
	Of(node string) api.Tasks
}

// of returns the tasks of the node that a request addresses.
func (h *Handler) of(c *rest.Call) api.Tasks {
	if c.Node != h.members.LocalName(c.Node) {
		return h.copies.Of(c.Node)
	}
	return h.tasks
}

// orCopy lets this node answer a route from the copies if the addressed node is down. With finished, it does so only
// for a task whose result is known, because a client that waits for a task must learn that the node is unreachable.
func (h *Handler) orCopy(finished bool, rt rest.Route) rest.Route {
	return rest.WithStandIn(rt, func(ctx context.Context, vars map[string]string) bool {
		node := vars["node"]
		if h.copies == nil || h.copies.Online(node) {
			return false
		}
		if upid := vars["upid"]; upid != "" {
			if t, err := h.copies.Of(node).Task(ctx, upid); err != nil || finished && t.End == 0 {
				return false
			}
		} else if tasks, _ := h.copies.Of(node).ListTasks(ctx); len(tasks) == 0 { // copies are in memory
			return false
		}
		// Without quorum, no node renews its lease.
		return len(h.members.QueryAll[any](ctx, []string{node}, func(string) string { return "/version" }, nil)) == 0
	})
}
