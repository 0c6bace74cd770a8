package node

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// System serves a node's services, clock, hosts file, journal and packages.
type System struct {
	system api.NodeSystem
}

// NewSystem returns a handler that uses the given dependencies.
func NewSystem(system api.NodeSystem) *System { return &System{system: system} }

// Routes returns the routes that h serves.
func (h *System) Routes() []rest.Route {
	// The schema lists the services of Proxmox VE; the first declaration of a parameter counts.
	service := rest.NoSchema(rest.Required(rest.Text("service")))
	routes := []rest.Route{
		rest.OnNode("GET /nodes/{node}/services", h.services),
		rest.OnNode("GET /nodes/{node}/services/{service}", rest.Index("/nodes/{node}/services/{service}"), service),
		rest.OnNode("GET /nodes/{node}/services/{service}/state", h.serviceState, service),
		rest.OnNode("GET /nodes/{node}/time", func(
			context.Context, *rest.Call,
		) (any, error) {
			return h.system.Time()
		}),
		rest.OnNode("PUT /nodes/{node}/time", func(_ context.Context, c *rest.Call) (any, error) {
			return nil, h.system.SetTimeZone(c.Args["timezone"])
		}, rest.Required(rest.Text("timezone"))),
		rest.OnNode("GET /nodes/{node}/hosts", func(context.Context, *rest.Call) (any, error) {
			text, digest, err := h.system.Hosts()
			return rest.Object{"data": text, "digest": digest}, err
		}),
		rest.OnNode("POST /nodes/{node}/hosts", func(_ context.Context, c *rest.Call) (any, error) {
			return nil, h.system.SetHosts(c.Args["data"], c.Args["digest"])
		}, rest.Required(rest.Text("data")), rest.Text("digest")),
		rest.OnNode("GET /nodes/{node}/journal", h.journal, rest.Count("lastentries"), rest.Count("since"),
			rest.Count("until"), rest.MaxText("startcursor", 512), rest.MaxText("endcursor", 512),
			rest.MaxText("service", 128)),
		rest.OnNode("GET /nodes/{node}/syslog", h.syslog, rest.Count("start"), rest.Count("limit"), rest.Text("since"),
			rest.Text("until"), rest.Text("service")),
		rest.WithTimeout(time.Minute, rest.OnNode("GET /nodes/{node}/report",
			func(ctx context.Context, c *rest.Call) (any, error) {
				return h.system.Report(ctx, c.Caller.Has("/", "Sys.Audit"))
			})),
		rest.OnNode("GET /nodes/{node}/apt/versions", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.system.Versions(ctx))
		}),
		rest.WithTimeout(time.Minute, rest.OnNode("GET /nodes/{node}/apt/update",
			func(ctx context.Context, _ *rest.Call) (any, error) { return rest.OrEmpty(h.system.Updates(ctx)) })),
		// A task log never has progress indicators, which is what quiet asks for.
		rest.OnNode("POST /nodes/{node}/apt/update", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.system.RefreshPackages(ctx, c.Args.Bool("notify"))
		}, rest.Flag("quiet"), rest.Flag("notify")),
		rest.OnNode("GET /nodes/{node}/apt/repositories", h.repositories),
	}
	for _, action := range []string{"start", "stop", "restart", "reload"} {
		routes = append(routes, rest.OnNode("POST /nodes/{node}/services/{service}/"+action,
			func(ctx context.Context, c *rest.Call) (any, error) {
				return h.system.ControlService(ctx, c.Args["service"], action)
			}, service))
	}
	return routes
}

// serviceRow has the name under both keys that Proxmox VE uses.
type serviceRow struct {
	api.Service
	Alias string `json:"name"`
}

func (h *System) services(ctx context.Context, _ *rest.Call) (any, error) {
	list, err := h.system.Services(ctx)
	rows := []serviceRow{}
	for _, s := range list {
		rows = append(rows, serviceRow{s, s.Name})
	}
	return rows, err
}

func (h *System) serviceState(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.system.Services(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(list, func(s api.Service) bool { return s.Name == c.Args["service"] })
	if i < 0 {
		return nil, rest.InvalidParam("service", "unknown service %q; list them with 'sauh node services %s'",
			c.Args["service"], c.Node)
	}
	return serviceRow{list[i], list[i].Name}, nil
}

func (h *System) repositories(context.Context, *rest.Call) (any, error) {
	list, err := h.system.Repositories()
	files, failures, sum := []rest.Object{}, []rest.Object{}, sha256.New()
	for _, f := range list {
		if f.Error != "" {
			failures = append(failures, rest.Object{"path": f.Path, "error": f.Error})
			continue
		}
		sum.Write(f.Digest)
		digest, entries := []int{}, []rest.Object{}
		for _, b := range f.Digest {
			digest = append(digest, int(b))
		}
		for _, r := range f.Repositories {
			entries = append(entries, rest.Object{
				"Types": r.Types, "URIs": r.URIs, "Suites": r.Suites, "Components": append([]string{}, r.Components...),
				"Enabled": rest.Bit(r.Enabled), "FileType": f.Type,
			})
		}
		files = append(files, rest.Object{
			"path": f.Path, "file-type": f.Type, "digest": digest, "repositories": entries,
		})
	}
	return rest.Object{
		"files": files, "errors": failures, "digest": hex.EncodeToString(sum.Sum(nil)),
		"infos": []rest.Object{}, "standard-repos": []rest.Object{},
	}, err
}
