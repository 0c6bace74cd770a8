// Package audit serves the audit trail and the support bundle.
package audit

import (
	"context"
	"math"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	core "sauh.dev/sauh/internal/core/audit"
)

// defaultLimit is the number of entries in a response, unless the request specifies it.
const defaultLimit = 100

// Trail is the cluster's audit trail.
type Trail interface {
	rest.Recorder
	// Entries returns what reader may see of the selected entries, newest first.
	Entries(q core.Query, reader *access.Privileges) []core.Entry
	// Configuration returns the configuration files without secrets, by name, and a function that removes the
	// cluster's secrets from other text.
	Configuration() (files map[string]string, scrub func(string) string)
}

// TaskCopies has the copies of every node's tasks.
type TaskCopies interface {
	Of(node string) api.Tasks
}

// Handler serves the audit trail and the support bundle.
type Handler struct {
	trail   Trail
	tasks   TaskCopies
	cluster api.Cluster
}

// New returns a handler that uses the given dependencies.
func New(trail Trail, tasks TaskCopies, cluster api.Cluster) *Handler {
	return &Handler{trail: trail, tasks: tasks, cluster: cluster}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /sauh/audit", h.entries, rest.VMID(), rest.MaxText("user", 256), rest.Count("since"),
			rest.Count("until"), rest.Integer("limit", 0, math.MaxInt32)),
		rest.AllowReadOnly(rest.Handle("POST /sauh/support-bundle", h.bundle)),
	}
}

func (h *Handler) entries(_ context.Context, c *rest.Call) (any, error) {
	q := core.Query{
		User: c.Args["user"], Since: c.Args.Int("since", 0), Until: c.Args.Int("until", 0),
		Limit: int(c.Args.Int("limit", defaultLimit)),
	}
	if c.Args.Has("vmid") {
		q.VMID = c.Args.VMID()
	}
	return h.trail.Entries(q, c.Caller), nil
}
