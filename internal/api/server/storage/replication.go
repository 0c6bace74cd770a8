package storage

import (
	"cmp"
	"context"
	"os"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Replication serves replication jobs.
type Replication struct {
	replications api.Replications
	setups       api.ReplicationSetups
	guests       api.Guests
}

// NewReplication returns a handler that uses the given dependencies.
func NewReplication(replications api.Replications, setups api.ReplicationSetups, guests api.Guests) *Replication {
	return &Replication{replications: replications, setups: setups, guests: guests}
}

// Routes returns the routes that h serves.
func (h *Replication) Routes() []rest.Route {
	options := []rest.Param{
		rest.MaxText("comment", 4096), rest.Number("max-loss"),
		rest.Number("rate"), rest.MaxText("schedule", 128),
		rest.OneOf("mode", pveconf.ModeScheduled, pveconf.ModeSync), rest.Flag("strict"),
	}
	keys := append([]rest.Param{rest.Flag("disable")}, options...)
	removal := rest.OneOf("remove_job", "local", "full")
	return append([]rest.Route{
		rest.Handle("GET /cluster/replication", h.replicationList),
		rest.Handle("POST /cluster/replication", h.replicationAdd,
			append([]rest.Param{
				rest.Required(rest.Text("id")), rest.Required(rest.OneOf("type", "local")),
				rest.Required(rest.Text("target")), rest.Text("source"), rest.Unsupported(removal),
			}, keys...)...),
		rest.Handle("GET /cluster/replication/{id}", h.replicationGet),
		rest.Handle("PUT /cluster/replication/{id}", h.replicationSet,
			append([]rest.Param{rest.Text("delete"), rest.Text("digest"), rest.Text("source"), removal}, keys...)...),
		rest.Handle("DELETE /cluster/replication/{id}", h.replicationRemove, rest.Flag("keep"), rest.Flag("force")),
		rest.Handle("POST /sauh/replication", h.replicationSetUp,
			append([]rest.Param{rest.Required(rest.VMID()), rest.Text("target"), rest.Text("move-to")}, options...)...),
		rest.Handle("GET /sauh/replication", func(ctx context.Context, _ *rest.Call) (any, error) {
			all, _, err := h.replications.Replications(ctx)
			return rest.OrEmpty(all, err)
		}),
		rest.OnNode("GET /nodes/{node}/replication", h.replicationStates, vmidParamNamed("guest")),
		rest.OnNode("GET /nodes/{node}/replication/{id}", func(context.Context, *rest.Call) (any, error) {
			return []rest.Object{{"name": "schedule_now"}, {"name": "log"}, {"name": "status"}}, nil
		}),
		rest.OnNode("GET /nodes/{node}/replication/{id}/status", h.replicationState),
		rest.OnNode("GET /nodes/{node}/replication/{id}/log", h.replicationLog, rest.Count("start"),
			rest.Count("limit")),
		rest.OnNode("POST /nodes/{node}/replication/{id}/schedule_now",
			func(ctx context.Context, c *rest.Call) (any, error) {
				return h.replications.RunReplication(ctx, c.Args["id"])
			}),
		rest.OnNode("POST /sauh/nodes/{node}/replication/{id}/verify",
			func(ctx context.Context, c *rest.Call) (any, error) {
				return h.replications.VerifyReplication(ctx, c.Args["id"])
			}),
	}, scheduleRoutes()...)
}

func vmidParamNamed(name string) rest.Param {
	p := rest.VMID()
	p.Name = name
	return p
}

func noReplication(id string) error { return rest.NotFoundf("no such replication job '%s'", id) }

// replicationRow returns a job's configuration.
func replicationRow(r api.Replication) rest.Object {
	o := rest.SectionObject(r.Values, "disable", "strict")
	for _, key := range []string{"rate", "max-loss"} {
		if n, err := strconv.ParseFloat(r.Values[key], 64); err == nil {
			o[key] = n
		}
	}
	o["id"], o["type"], o["guest"], o["jobnum"], o["target"] = r.ID, "local", r.Guest, r.Number, r.Target
	if r.Source != "" {
		o["source"] = r.Source
	}
	return o
}

// stateRow returns a job's configuration and state.
func (h *Replication) stateRow(r api.Replication) rest.Object {
	o := replicationRow(r)
	o["vmtype"] = h.guests.Kind(r.Guest).Type()
	o["last_sync"], o["last_try"], o["fail_count"], o["duration"] = r.State.Sync, r.State.Try, r.State.Failures,
		r.State.Seconds
	o["next_sync"], o["bytes"] = r.Next, r.State.Bytes
	if r.State.Error != "" {
		o["error"] = r.State.Error
	}
	if r.Running { // as in Proxmox VE, a job has a process ID only while it runs
		o["pid"] = os.Getpid()
	}
	if r.IdleReason != "" {
		o["rests"] = r.IdleReason
	}
	if r.Obsolete {
		o["needless"] = 1
	}
	if r.Synchronous() {
		o["status"] = r.State.Synchronous.Status
	}
	if r.State.Synchronous.Paused {
		o["paused"] = 1
	}
	return o
}

// MaySeeReplication checks the privilege to see a replication job, whose ID starts with the guest's ID.
func MaySeeReplication(c *rest.Call) error {
	guest, _, _ := strings.Cut(c.Args["id"], "-")
	return c.Caller.Need("/vms/"+guest, "VM.Audit")
}

func (h *Replication) replicationList(ctx context.Context, c *rest.Call) (any, error) {
	all, _, err := h.replications.Replications(ctx)
	out := []rest.Object{}
	for _, r := range all {
		if c.Caller.Has("/vms/"+r.Guest.String(), "VM.Audit") {
			out = append(out, replicationRow(r))
		}
	}
	return out, err
}

func (h *Replication) findReplication(ctx context.Context, id string) (api.Replication, string, error) {
	all, digest, err := h.replications.Replications(ctx)
	if err != nil {
		return api.Replication{}, "", err
	}
	for _, r := range all {
		if r.ID == id {
			return r, digest, nil
		}
	}
	return api.Replication{}, "", noReplication(id)
}

func (h *Replication) replicationGet(ctx context.Context, c *rest.Call) (any, error) {
	r, digest, err := h.findReplication(ctx, c.Args["id"])
	if err != nil {
		return nil, err
	}
	o := replicationRow(r)
	o["digest"] = digest
	return o, nil
}

func (h *Replication) replicationAdd(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Has("remove_job") {
		return nil, rest.InvalidParam("remove_job", "a new job cannot be marked for removal; omit this parameter")
	}
	return nil, h.replications.AddReplication(ctx, c.Args["id"], rest.Settings(c.Args, "id", "type"))
}

// MayMoveDisks requires the privileges of a disk move if a new job is to move the guest's disks.
func MayMoveDisks(c *rest.Call) error {
	if c.Args["move-to"] == "" {
		return nil
	}
	return cmp.Or(c.Caller.Need(rest.GuestPath(c), "VM.Config.Disk"),
		c.Caller.Need("/storage/"+c.Args["move-to"], "Datastore.AllocateSpace"))
}

func (h *Replication) replicationSetUp(ctx context.Context, c *rest.Call) (any, error) {
	return h.setups.SetUpReplication(ctx, api.ReplicationSetup{
		VMID: c.Args.VMID(), MoveTo: c.Args["move-to"], Values: rest.Settings(c.Args, "vmid", "move-to"),
	})
}

func (h *Replication) replicationSet(ctx context.Context, c *rest.Call) (any, error) {
	deletable := []string{"comment", "disable", "max-loss", "mode", "rate", "schedule", "strict"}
	e, err := rest.ParseEdit(c.Args, deletable, "id", "source", "remove_job")
	if err != nil {
		return nil, err
	}
	if err := h.checkSource(ctx, c); err != nil {
		return nil, err
	}
	if err := h.replications.SetReplication(ctx, c.Args["id"], e); err != nil || !c.Args.Has("remove_job") {
		return nil, err
	}
	return nil, h.replications.RemoveReplication(ctx, c.Args["id"], c.Args["remove_job"] == "local", false)
}

// checkSource accepts the job's current source, which clients send back with an update.
func (h *Replication) checkSource(ctx context.Context, c *rest.Call) error {
	if !c.Args.Has("source") {
		return nil
	}
	all, _, err := h.replications.Replications(ctx)
	for _, job := range all {
		if job.ID == c.Args["id"] && job.Source != c.Args["source"] {
			return rest.InvalidParam("source",
				"the source is always the guest's node, now %s; migrate the guest to change it", job.Source)
		}
	}
	return err
}

func (h *Replication) replicationRemove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.replications.RemoveReplication(ctx, c.Args["id"], c.Args.Bool("keep"), c.Args.Bool("force"))
}

// replicationStates returns the jobs of this node's guests that the caller may see.
func (h *Replication) replicationStates(ctx context.Context, c *rest.Call) (any, error) {
	all, _, err := h.replications.Replications(ctx)
	out := []rest.Object{}
	for _, r := range all {
		if r.Source == c.Node && (!c.Args.Has("guest") || c.Args.Int("guest", 0) == int64(r.Guest)) &&
			c.Caller.Has("/vms/"+r.Guest.String(), "VM.Audit") {
			out = append(out, h.stateRow(r))
		}
	}
	return out, err
}

func (h *Replication) replicationState(ctx context.Context, c *rest.Call) (any, error) {
	r, _, err := h.findReplication(ctx, c.Args["id"])
	if err != nil {
		return nil, err
	}
	return h.stateRow(r), nil
}

func (h *Replication) replicationLog(ctx context.Context, c *rest.Call) (any, error) {
	lines, err := h.replications.ReplicationLog(ctx, c.Args["id"])
	return rest.LogPage(lines, c.Args, 0, func(line string) string { return line }), err
}
