package ha

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Fencing serves fence devices and their tests.
type Fencing struct {
	fencing api.HAFencing
	members *rest.Members
}

// NewFencing returns a handler that uses the given dependencies.
func NewFencing(fencing api.HAFencing, members *rest.Members) *Fencing {
	return &Fencing{fencing: fencing, members: members}
}

// Routes returns the routes that h serves.
func (h *Fencing) Routes() []rest.Route {
	keys := append(fenceParams(), rest.Text("delete"), rest.Text("digest"), rest.Secret(rest.Text("secret")),
		rest.OneOf("type", "ipmi", "redfish", "ceph"))
	return []rest.Route{
		rest.Handle("GET /sauh/ha/fence", h.fenceFile),
		rest.Handle("PUT /sauh/ha/fence", h.fenceFileSet, rest.Required(rest.Secret(rest.Text("config"))),
			rest.Text("digest")),
		rest.Handle("GET /sauh/ha/fence/methods", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.fencing.FenceMethods(ctx))
		}),
		rest.Handle("PUT /sauh/ha/fence/methods/{method}", h.fenceSet, keys...),
		rest.Handle("DELETE /sauh/ha/fence/methods/{method}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.fencing.RemoveFenceMethod(ctx, c.Args["method"])
		}),
		rest.Handle("PUT /sauh/ha/fence/secrets/{name}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.fencing.SetFenceSecret(ctx, c.Args["name"], c.Args["secret"])
		}, rest.Required(rest.Secret(rest.Text("secret")))),
		rest.Handle("DELETE /sauh/ha/fence/secrets/{name}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.fencing.SetFenceSecret(ctx, c.Args["name"], "")
		}),
		rest.Handle("POST /sauh/ha/fence-test/{node}", h.fenceTest, rest.Flag("switch")),
	}
}

// fenceParams are the keys of all fence methods. The backend checks which apply to a type.
func fenceParams() []rest.Param {
	var out []rest.Param
	for k := range strings.FieldsSeq("node nodes address user password-file uuid verify-gap cipher fingerprint " +
		"system auth tls storages conf order delay timeout ask-timeout disable comment") {
		out = append(out, rest.Text(k))
	}
	return out
}

func (h *Fencing) fenceFile(ctx context.Context, _ *rest.Call) (any, error) {
	return h.fencing.FenceFile(ctx)
}

func (h *Fencing) fenceFileSet(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.fencing.SetFenceFile(ctx, c.Args["config"], c.Args["digest"])
}

func (h *Fencing) fenceSet(ctx context.Context, c *rest.Call) (any, error) {
	var keys []string
	for _, p := range fenceParams() {
		keys = append(keys, p.Name)
	}
	e, err := rest.ParseEdit(c.Args, keys, "method", "type", "secret")
	if err != nil {
		return nil, err
	}
	return nil, h.fencing.SetFenceMethod(ctx, api.Section{Type: c.Args["type"], ID: c.Args["method"]}, e,
		c.Args["secret"])
}

func (h *Fencing) fenceTest(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.fencing.FenceTest(ctx, h.members.Named(c), c.Args.Bool("switch"))
	return rest.OrEmpty(list, err)
}
