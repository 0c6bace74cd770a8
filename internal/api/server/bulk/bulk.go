// Package bulk serves the actions that start, shut down, suspend or migrate many guests in one task.
//
// It changes no guest itself. Invariant: for each guest it sends the ordinary API request as the calling user, so
// permissions, locks, HA and the audit log apply exactly as they do to a single request. Start reading at
// [Handler.Routes].
package bulk

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Handler serves the bulk actions.
type Handler struct {
	guests  api.Guests
	cluster api.Cluster
	tasks   api.TaskRunner
	options api.DatacenterOptions
}

// New returns a handler that uses the given dependencies.
func New(guests api.Guests, cluster api.Cluster, tasks api.TaskRunner, options api.DatacenterOptions) *Handler {
	return &Handler{guests: guests, cluster: cluster, tasks: tasks, options: options}
}

// The limits of Proxmox VE.
const (
	maxWorkers        = 64
	maxTimeoutSeconds = 7200
)

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	const base = "/cluster/bulk-action/guest"
	var (
		list, ids           = rest.List("vms"), rest.Text("vms")
		workers, oldWorkers = rest.Integer("max-workers", 1, maxWorkers), rest.Integer("maxworkers", 1, maxWorkers)
		timeout, force      = rest.Integer("timeout", 0, maxTimeoutSeconds), rest.Flag("force-stop")
		target, disks       = rest.Required(rest.Text("target")), rest.Flag("with-local-disks")
	)
	return []rest.Route{
		rest.Handle("GET /cluster/bulk-action", rest.Index("/cluster/bulk-action")),
		rest.Handle("GET "+base, rest.Index(base)),
		rest.Handle("POST "+base+"/start", h.serve("bulk-start", start), list, workers, oldWorkers, timeout),
		rest.Handle("POST "+base+"/shutdown", h.serve("bulk-shutdown", shutdown), list, workers, oldWorkers, timeout,
			force),
		rest.Handle("POST "+base+"/suspend", h.serve("bulk-suspend", suspend), list, workers, oldWorkers,
			rest.Flag("to-disk"), rest.Text("statestorage")),
		rest.Handle("POST "+base+"/migrate", h.serve("bulk-migrate", migrate), list, workers, oldWorkers, target, disks,
			rest.Flag("online")),
		rest.OnNode("POST /nodes/{node}/startall", h.serve("startall", start), ids, workers, rest.Flag("force")),
		rest.OnNode("POST /nodes/{node}/stopall", h.serve("stopall", shutdown), ids, workers, timeout, force),
		rest.OnNode("POST /nodes/{node}/suspendall", h.serve("suspendall", suspend), ids, workers),
		rest.OnNode("POST /nodes/{node}/migrateall", h.serve("migrateall", migrate), ids, workers, oldWorkers, target,
			disks),
	}
}

// serve returns the handler that runs an action as a task of type typ.
func (h *Handler) serve(typ string, newAction func(rest.Args) (action, error)) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		a, err := newAction(c.Args)
		if err != nil {
			return nil, err
		}
		if err := h.checkTarget(ctx, c); err != nil {
			return nil, err
		}
		guests, err := h.selectGuests(ctx, c, a.privilege)
		if err != nil {
			return nil, err
		}
		send, err := c.Sender()
		if err != nil {
			return nil, err
		}
		options, _, _ := h.options.Options(ctx) // an unreadable datacenter.cfg must not prevent a shutdown
		workers := min(cmp.Or(pveconf.DatacenterOf(options).MaxWorkers(), a.workers), maxWorkers)
		workers = c.Args.Int("max-workers", c.Args.Int("maxworkers", workers))
		j := &job{action: a, guests: h.guests, send: send, workers: int(workers), listedAt: time.Now()}
		return h.tasks.RunTask(ctx, typ, func(ctx context.Context, logf func(string, ...any)) error {
			j.logf = logf
			return j.run(ctx, guests)
		})
	}
}

func (h *Handler) checkTarget(ctx context.Context, c *rest.Call) error {
	if !c.Args.Has("target") {
		return nil
	}
	target := c.Args["target"]
	if c.Args.Has("node") && target == c.Node {
		return rest.InvalidParam("target", "target is local node.")
	}
	nodes, err := h.cluster.Nodes(ctx)
	if err == nil && !slices.ContainsFunc(nodes, func(n model.Node) bool { return n.Name == target }) {
		return rest.InvalidParam("target", "no such cluster node '%s'", target)
	}
	return err
}

// selectGuests returns the guests that the request names or, if it names none, all on which the user has the privilege.
func (h *Handler) selectGuests(ctx context.Context, c *rest.Call, privilege string) ([]*entry, error) {
	list := h.guests.List
	if c.Args.Has("node") {
		list = h.guests.ListLocal
	}
	all, err := list(ctx)
	if err != nil {
		return nil, err
	}
	if c.Args.Has("vms") {
		return namedGuests(c, all, privilege)
	}
	var out []*entry
	for _, g := range all {
		if !g.Template && c.Caller.Has("/vms/"+g.VMID.String(), privilege) {
			out = append(out, &entry{Guest: g})
		}
	}
	if len(out) == 0 && !c.Caller.Has("/vms", privilege) {
		return nil, rest.InvalidParam("vms", "you do not have the privilege %s on any of the guests", privilege)
	}
	return out, nil
}

// namedGuests returns the guests of the parameter vms. Those that are missing or forbidden carry an error, and reveal
// nothing but their ID. If all are forbidden, so is the request.
func namedGuests(c *rest.Call, all []model.Guest, privilege string) ([]*entry, error) {
	ids, err := parseIDs(c.Args)
	if err != nil {
		return nil, err
	}
	byID := make(map[model.VMID]model.Guest, len(all))
	for _, g := range all {
		byID[g.VMID] = g
	}
	missing := errors.New("it does not exist")
	if c.Args.Has("node") {
		missing = errors.New("it is not on node " + c.Node)
	}
	var out []*entry
	permitted := false
	for _, id := range ids {
		e := &entry{VMID: id, err: c.Caller.Need("/vms/"+id.String(), privilege)}
		out = append(out, e)
		if e.err != nil {
			continue
		}
		permitted = true
		if g, ok := byID[id]; ok {
			e.Guest = g
		} else {
			e.err = missing
		}
	}
	if !permitted {
		return nil, out[0].err
	}
	return out, nil
}

// parseIDs returns the distinct IDs in vms, of which there is at least one: an empty selection must not mean all
// guests.
func parseIDs(a rest.Args) ([]model.VMID, error) {
	words := a.List("vms")
	if a.Has("node") {
		words = pveconf.SplitList(a["vms"])
	}
	if len(words) == 0 {
		return nil, rest.InvalidParam("vms", "the list is empty; name at least one guest, or omit vms to select all")
	}
	ids := make([]model.VMID, len(words))
	for i, word := range words {
		var err error
		if ids[i], err = model.ParseVMID(word); err != nil {
			return nil, rest.InvalidParam("vms", "%q is not a guest ID", word)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}
