package api

import (
	"context"
	"strconv"
	"strings"
)

func (s *server) replicationRoutes() []route {
	keys := []param{short("comment", 4096), flag("disable"), {name: "max-loss", kind: kindNumber}, {name: "rate", kind: kindNumber}, short("schedule", 128)}
	return []route{
		here("GET /cluster/replication", s.replicationList),
		here("POST /cluster/replication", s.replicationAdd, append([]param{required(text("id")), required(oneOf("type", "local")), required(text("target")), text("source")}, keys...)...),
		here("GET /cluster/replication/{id}", s.replicationGet),
		here("PUT /cluster/replication/{id}", s.replicationSet, append([]param{text("delete"), text("digest")}, keys...)...),
		here("DELETE /cluster/replication/{id}", s.replicationRemove, flag("keep"), flag("force")),
		here("GET /sauh/replication", func(ctx context.Context, _ *call) (any, error) {
			all, _, err := s.b.Replications.Replications(ctx)
			return orEmpty(all, err)
		}),
		onNode("GET /nodes/{node}/replication", s.replicationStates, vmidParamNamed("guest")),
		onNode("GET /nodes/{node}/replication/{id}", func(context.Context, *call) (any, error) {
			return []obj{{"name": "schedule_now"}, {"name": "log"}, {"name": "status"}}, nil
		}),
		onNode("GET /nodes/{node}/replication/{id}/status", s.replicationState),
		onNode("GET /nodes/{node}/replication/{id}/log", s.replicationLog, count("start"), count("limit")),
		onNode("POST /nodes/{node}/replication/{id}/schedule_now", func(ctx context.Context, c *call) (any, error) {
			return s.b.Replications.RunReplication(ctx, c.args["id"])
		}),
	}
}

func vmidParamNamed(name string) param {
	p := vmidParam()
	p.name = name
	return p
}

func noReplication(id string) error { return notFoundf("no such replication job '%s'", id) }

// replicationRow is a job as its file has it.
func replicationRow(r Replication) obj {
	o := typed(r.Values, "disable")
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

// stateRow is the job with how it goes.
func stateRow(r Replication) obj {
	o := replicationRow(r)
	o["vmtype"], o["last_sync"], o["last_try"], o["fail_count"], o["duration"] = "qemu", r.State.Sync, r.State.Try, r.State.Failures, r.State.Seconds
	o["next_sync"], o["bytes"] = r.Next, r.State.Bytes
	if r.State.Error != "" {
		o["error"] = r.State.Error
	}
	if r.Rests != "" {
		o["rests"] = r.Rests
	}
	return o
}

// maySeeReplication is for one job, whose id begins with its guest's number.
func (c *call) maySeeReplication() error {
	guest, _, _ := strings.Cut(c.args["id"], "-")
	return c.who.Need("/vms/"+guest, "VM.Audit")
}

func (s *server) replicationList(ctx context.Context, c *call) (any, error) {
	all, _, err := s.b.Replications.Replications(ctx)
	out := []obj{}
	for _, r := range all {
		if c.who.Has("/vms/"+r.Guest.String(), "VM.Audit") {
			out = append(out, replicationRow(r))
		}
	}
	return out, err
}

func (s *server) findReplication(ctx context.Context, id string) (Replication, string, error) {
	all, digest, err := s.b.Replications.Replications(ctx)
	if err != nil {
		return Replication{}, "", err
	}
	for _, r := range all {
		if r.ID == id {
			return r, digest, nil
		}
	}
	return Replication{}, "", noReplication(id)
}

func (s *server) replicationGet(ctx context.Context, c *call) (any, error) {
	r, digest, err := s.findReplication(ctx, c.args["id"])
	if err != nil {
		return nil, err
	}
	o := replicationRow(r)
	o["digest"] = digest
	return o, nil
}

func (s *server) replicationAdd(ctx context.Context, c *call) (any, error) {
	return nil, s.b.Replications.AddReplication(ctx, c.args["id"], settings(c.args, "id", "type"))
}

func (s *server) replicationSet(ctx context.Context, c *call) (any, error) {
	e, err := edit(c.args, []string{"comment", "disable", "max-loss", "rate", "schedule"}, "id")
	if err != nil {
		return nil, err
	}
	return nil, s.b.Replications.SetReplication(ctx, c.args["id"], e)
}

func (s *server) replicationRemove(ctx context.Context, c *call) (any, error) {
	return nil, s.b.Replications.RemoveReplication(ctx, c.args["id"], c.args.bool("keep"), c.args.bool("force"))
}

// replicationStates are the jobs of the node's guests that the asker may see.
func (s *server) replicationStates(ctx context.Context, c *call) (any, error) {
	all, _, err := s.b.Replications.Replications(ctx)
	out := []obj{}
	for _, r := range all {
		if r.Source == c.node && (!c.args.has("guest") || c.args.int("guest", 0) == int64(r.Guest)) && c.who.Has("/vms/"+r.Guest.String(), "VM.Audit") {
			out = append(out, stateRow(r))
		}
	}
	return out, err
}

func (s *server) replicationState(ctx context.Context, c *call) (any, error) {
	r, _, err := s.findReplication(ctx, c.args["id"])
	if err != nil {
		return nil, err
	}
	return stateRow(r), nil
}

func (s *server) replicationLog(ctx context.Context, c *call) (any, error) {
	lines, err := s.b.Replications.ReplicationLog(ctx, c.args["id"])
	out := []LogLine{}
	start, limit := int(c.args.int("start", 0)), int(c.args.int("limit", 0))
	for i, text := range lines {
		if i >= start && (limit == 0 || i < start+limit) {
			out = append(out, LogLine{N: i + 1, T: text})
		}
	}
	return withTotal{out, len(lines)}, err
}
