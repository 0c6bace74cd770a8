package ha

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Resources serves HA resources.
type Resources struct {
	ha       api.HA
	services api.HAServices
	setups   api.ReplicationSetups
}

// NewResources returns a handler that uses the given dependencies.
func NewResources(ha api.HA, services api.HAServices, setups api.ReplicationSetups) *Resources {
	return &Resources{ha: ha, services: services, setups: setups}
}

// Routes returns the routes that h serves.
func (h *Resources) Routes() []rest.Route {
	// group is accepted only to return a specific error: Proxmox VE 9 has rules instead.
	keys := []rest.Param{
		rest.OneOf("state", "started", "stopped", "enabled", "disabled", "ignored"), rest.Text("comment"),
		rest.Integer("max_restart", 0, math.MaxInt32),
		rest.Integer("max_relocate", 0, math.MaxInt32), rest.Flag("failback"), rest.Flag("auto-rebalance"),
		rest.Text("group"),
		rest.Text("order"), rest.Text("after"), rest.Text("reset-on"),
	}
	change := append([]rest.Param{rest.Text("delete"), rest.Text("digest")}, keys...)
	return []rest.Route{
		rest.Handle("GET /cluster/ha", rest.Index("/cluster/ha")),
		rest.Handle("GET /cluster/ha/resources", h.haList, rest.OneOf("type", "ct", "vm")),
		rest.Handle("POST /cluster/ha/resources", h.haAdd,
			append([]rest.Param{rest.Required(rest.Text("sid")), rest.OneOf("type", "ct", "vm")}, keys...)...),
		rest.Handle("GET /cluster/ha/resources/{sid}", h.haGet),
		rest.Handle("PUT /cluster/ha/resources/{sid}", h.haSet, change...),
		rest.Handle("DELETE /cluster/ha/resources/{sid}", h.haRemove, rest.Flag("purge")),
		rest.Handle("POST /cluster/ha/resources/{sid}/migrate", h.haMove("migrate"), rest.Required(rest.Text("node"))),
		rest.Handle("POST /cluster/ha/resources/{sid}/relocate", h.haMove("relocate"),
			rest.Required(rest.Text("node"))),
	}
}

// parseSID reads "vm:100", "ct:100" or "100". A bare ID stays bare: the backend knows the guest's kind.
func parseSID(s string) (string, error) {
	id, err := pveconf.ParseSID(s)
	if err != nil {
		return "", rest.InvalidParam("sid",
			"invalid format - unable to parse resource ID '%s'; use vm:<vmid> or ct:<vmid>", s)
	}
	if kind := pveconf.SIDKind(s); kind != "" {
		return kind.SID(id), nil
	}
	return id.String(), nil
}

// Find returns the HA resource with the given ID, or an error that is model.ErrNotFound. A bare guest ID matches either
// kind.
func (h *Resources) Find(ctx context.Context, sid string) (api.HAResource, error) {
	list, err := h.ha.HAResources(ctx)
	if err != nil {
		return api.HAResource{}, err
	}
	i, err := pveconf.MatchSID(sid, list, func(r api.HAResource) string { return r.SID })
	if err != nil {
		return api.HAResource{}, rest.NotFoundf("%s", err)
	}
	return list[i], nil
}

// haRow returns the configured values, and always the requested state.
func haRow(r api.HAResource) rest.Object {
	o := rest.SectionObject(r.Values, "max_restart", "max_relocate", "failback", "auto-rebalance", "order")
	o["sid"], o["state"] = r.SID, r.State
	o["type"], _, _ = strings.Cut(r.SID, ":")
	if r.Comment != "" {
		o["comment"] = r.Comment
	}
	if r.Digest != "" {
		o["digest"] = r.Digest
	}
	return o
}

func (h *Resources) haList(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.ha.HAResources(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, r := range list {
		if row := haRow(r); c.Args["type"] == "" || c.Args["type"] == row["type"] {
			out = append(out, row)
		}
	}
	return out, nil
}

func (h *Resources) haGet(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	r, err := h.Find(ctx, sid)
	if err != nil {
		return nil, err
	}
	return haRow(r), nil
}

// requestedState reads the state; "enabled" is an old name of "started".
func requestedState(a rest.Args, def string) string {
	switch st := a["state"]; st {
	case "":
		return def
	case "enabled":
		return "started"
	default:
		return st
	}
}

// groupsAreRules returns the error for HA groups, which rules have replaced.
func groupsAreRules(param string) error {
	return rest.InvalidParam(param, "HA groups have been replaced by rules; create a node-affinity rule with 'sauh "+
		"ha rules add' or POST /cluster/ha/rules")
}

// checkLists rejects a list that has only separators. An empty value is valid, and unsets the option.
func checkLists(a rest.Args, keys ...string) error {
	for _, k := range keys {
		if strings.TrimSpace(a[k]) != "" && len(pveconf.SplitList(a[k])) == 0 {
			return rest.InvalidParam(k, "'%s' is an empty list; specify comma-separated values, or omit the parameter",
				a[k])
		}
	}
	return nil
}

func resourceKeys() []string {
	return []string{
		"state", "comment", "max_restart", "max_relocate", "failback", "auto-rebalance", "group", "order", "after",
		"reset-on",
	}
}

func (h *Resources) haAdd(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	if typ := c.Args["type"]; typ != "" {
		named, _, typed := strings.Cut(sid, ":")
		if !typed {
			sid = typ + ":" + sid
		} else if named != typ {
			return nil, rest.InvalidParam("type", "types does not match: '%s' is a %s", sid, named)
		}
	}
	if c.Args.Has("group") {
		return nil, groupsAreRules("group")
	}
	if err := checkLists(c.Args, "after", "reset-on"); err != nil {
		return nil, err
	}
	r := api.HAResource{
		SID: sid, State: requestedState(c.Args, "started"), Comment: c.Args["comment"],
		Values: rest.Settings(c.Args, "sid", "type", "state", "comment"),
	}
	for _, key := range []string{"after", "reset-on"} { // an empty value means unset
		if strings.TrimSpace(r.Values[key]) == "" {
			delete(r.Values, key)
		}
	}
	err = h.ha.HAAdd(ctx, r)
	if missing, ok := errors.AsType[*api.NoReplicaError](err); ok {
		return h.addReplicated(ctx, c, r, missing)
	}
	return nil, err
}

// addReplicated adds a guest whose local disks need a replica, and returns the task that waits for it.
func (h *Resources) addReplicated(
	ctx context.Context, c *rest.Call, r api.HAResource, missing *api.NoReplicaError,
) (any, error) {
	if err := c.Caller.Need("/vms", "VM.Replicate"); err != nil && missing.Job == "" {
		return nil, fmt.Errorf("%w; guest %s has local disks, so HA needs a replication job for it", err, missing.VMID)
	}
	job, err := h.setups.SetUpReplication(ctx, api.ReplicationSetup{VMID: missing.VMID, Job: missing.Job, HA: &r})
	if err != nil {
		return nil, err
	}
	return job.UPID, nil
}

func (h *Resources) haSet(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	if c.Args.Has("group") {
		return nil, groupsAreRules("group")
	}
	if err := checkLists(c.Args, "after", "reset-on"); err != nil {
		return nil, err
	}
	e, err := rest.ParseEdit(c.Args, resourceKeys(), "sid")
	if err != nil {
		return nil, err
	}
	if e.Set["state"] == "enabled" {
		e.Set["state"] = "started"
	}
	for _, key := range []string{"comment", "after", "reset-on"} { // an empty value means unset
		if v, ok := e.Set[key]; ok && strings.TrimSpace(v) == "" {
			delete(e.Set, key)
			e.Delete = append(e.Delete, key)
		}
	}
	return nil, h.ha.HASet(ctx, sid, e)
}

func (h *Resources) haRemove(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	purge := !c.Args.Has("purge") || c.Args.Bool("purge")
	return nil, h.ha.HARemove(ctx, sid, purge)
}

// haMove requests a migration or relocation. If rules forbid it, the response names the blocking resources and nothing
// is queued.
func (h *Resources) haMove(kind string) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		sid, err := parseSID(c.Args["sid"])
		if err != nil {
			return nil, err
		}
		r, err := h.Find(ctx, sid)
		if err != nil {
			return nil, err
		}
		m, err := h.services.Move(ctx, r.SID, kind, c.Args["node"])
		if err != nil {
			return nil, err
		}
		o := rest.Object{"sid": m.SID, "requested-node": m.Node}
		if len(m.With) > 0 {
			o["comigrated-resources"] = m.With
		}
		if m.WaitReason != "" {
			o["waits"] = m.WaitReason
		}
		if len(m.Blocking) > 0 {
			o["blocking-resources"] = m.Blocking
		}
		return o, nil
	}
}
