package ceph

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
)

// defaultLogLines is Proxmox VE's default for the parameter "limit".
const defaultLogLines = 50

// maintenanceRoutes serve flags, scrubs, the log, and starting and stopping daemons.
func (h *Handler) maintenanceRoutes(at string) []rest.Route {
	var flags []rest.Param
	for _, name := range ceph.FlagNames() {
		flags = append(flags, rest.Flag(name))
	}
	flag, service := rest.OneOf("flag", ceph.FlagNames()...), rest.Text("service")
	return []rest.Route{
		rest.Handle("GET /cluster/ceph/flags", h.listFlags),
		rest.Handle("PUT /cluster/ceph/flags", h.setFlags, flags...),
		rest.Handle("GET /cluster/ceph/flags/{flag}", h.getFlag, flag),
		rest.Handle("PUT /cluster/ceph/flags/{flag}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.cluster.SetCephFlag(ctx, c.Args["flag"], c.Args.Bool("value"))
		}, flag, rest.Required(rest.Flag("value"))),
		rest.OnNode("POST "+at+"osd/{osdid}/scrub", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.cluster.ScrubCephOSD(ctx, int(c.Args.Int("osdid", -1)), c.Args.Bool("deep"))
		}, rest.Count("osdid"), rest.Flag("deep")),
		rest.OnNode("GET "+at+"cmd-safety", h.safety, rest.Required(rest.OneOf("action", "stop", "destroy")),
			rest.Required(rest.OneOf("service", "osd", "mon", "mds")), rest.Required(rest.Text("id"))),
		rest.OnNode("GET "+at+"log", h.log, rest.Count("start"), rest.Count("limit"), rest.Flag("tail"),
			rest.OneOf("level", ceph.LogLevels()...)),
		rest.OnNode("POST "+at+"start", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.node.StartCeph(ctx, c.Args["service"])
		}, service),
		rest.OnNode("POST "+at+"stop", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.node.StopCeph(ctx, c.Args["service"], c.Args.Bool("force"))
		}, service, rest.Flag("force")),
		rest.OnNode("POST "+at+"restart", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.node.RestartCeph(ctx, c.Args["service"])
		}, service),
	}
}

func (h *Handler) flags(ctx context.Context) ([]ceph.Flag, error) {
	output, err := h.cluster.QueryCeph(ctx, "osd", "dump")
	if err != nil {
		return nil, err
	}
	return ceph.ParseFlags(output)
}

func (h *Handler) listFlags(ctx context.Context, _ *rest.Call) (any, error) {
	flags, err := h.flags(ctx)
	out := []rest.Object{}
	for _, f := range flags {
		out = append(out, rest.Object{"name": f.Name, "description": f.Description, "value": rest.Bit(f.Set)})
	}
	return out, err
}

func (h *Handler) getFlag(ctx context.Context, c *rest.Call) (any, error) {
	flags, err := h.flags(ctx)
	return rest.Bit(slices.ContainsFunc(flags, func(f ceph.Flag) bool {
		return f.Name == c.Args["flag"] && f.Set
	})), err
}

func (h *Handler) setFlags(ctx context.Context, c *rest.Call) (any, error) {
	changes := map[string]bool{}
	for _, name := range ceph.FlagNames() {
		if c.Args.Has(name) {
			changes[name] = c.Args.Bool(name)
		}
	}
	if len(changes) == 0 {
		return nil, model.Invalidf("", "nothing to change; specify a flag, such as noout=1")
	}
	return h.cluster.SetCephFlags(ctx, changes)
}

// These match the IDs of daemons. An ID becomes an argument of `ceph`, so it must not look like an option.
var (
	osdNumber  = regexp.MustCompile(`^[0-9]{1,9}$`)
	daemonName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9._-]*$`)
)

func (h *Handler) safety(ctx context.Context, c *rest.Call) (any, error) {
	kind := c.Args["service"]
	id := strings.TrimPrefix(c.Args["id"], kind+".")
	if !daemonName.MatchString(id) || kind == "osd" && !osdNumber.MatchString(id) {
		return nil, model.Invalidf("id", "%q is not a daemon ID; use the number of an OSD, or the name of a monitor",
			id)
	}
	unsafeReason, err := h.cluster.CephUnsafeReason(ctx, c.Args["action"], kind, id)
	out := rest.Object{"safe": rest.Bit(unsafeReason == "")}
	rest.SetNonEmpty(out, "status", unsafeReason)
	return out, err
}

func (h *Handler) log(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Bool("tail") && c.Args.Has("start") {
		return nil, model.Invalidf("start", "cannot be combined with tail")
	}
	page, err := h.cluster.CephLog(ctx, ceph.LogQuery{
		Level: c.Args["level"], Tail: c.Args.Bool("tail"),
		Start: int(c.Args.Int("start", 0)), Limit: int(c.Args.Int("limit", defaultLogLines)),
	})
	if err != nil {
		return nil, err
	}
	lines := make([]api.LogLine, len(page.Lines))
	for i, text := range page.Lines {
		lines[i] = api.LogLine{N: page.First + i, T: text}
	}
	return rest.WithTotal(lines, page.Total), nil
}
