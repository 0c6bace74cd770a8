// Package acme serves Proxmox VE's ACME endpoints, and those for the certificate of the cluster's DNS name. No response
// has an account's key or a plugin's data.
package acme

import (
	"cmp"
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Handler serves accounts, plugins and certificates.
type Handler struct{ acme api.ACME }

// New returns a handler that uses the given dependencies.
func New(acme api.ACME) *Handler { return &Handler{acme} }

const (
	root        = " /cluster/acme"
	clusterCert = " /sauh/cluster/certificate"
)

// Checks returns the permissions of the routes that Proxmox VE does not have.
func Checks() map[string]access.Check {
	modify := access.Needs{Path: "/", Privileges: []string{"Sys.Modify"}}
	return map[string]access.Check{
		"GET" + clusterCert:  access.Needs{Path: "/", Privileges: []string{"Sys.Audit"}},
		"POST" + clusterCert: modify, "DELETE" + clusterCert: modify,
	}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	return slices.Concat(h.accountRoutes(), h.pluginRoutes(), h.certificateRoutes())
}

func constant(v any) rest.Handler {
	return func(context.Context, *rest.Call) (any, error) { return v, nil }
}

func (h *Handler) accountRoutes() []rest.Route {
	const one = root + "/account/{name}"
	directory := rest.Secret(rest.MaxText("directory", 2048))
	return []rest.Route{
		rest.Handle("GET"+root, rest.Index(root[1:])),
		rest.Handle("GET"+root+"/directories", constant([]rest.Object{
			{"name": "Let's Encrypt V2", "url": api.LetsEncrypt},
			{"name": "Let's Encrypt V2 Staging", "url": api.LetsEncryptStaging},
		})),
		rest.Handle("GET"+root+"/meta", func(ctx context.Context, c *rest.Call) (any, error) { return h.meta(ctx, c) },
			directory),
		rest.Handle("GET"+root+"/tos", func(ctx context.Context, c *rest.Call) (any, error) {
			meta, err := h.meta(ctx, c)
			if meta.TermsOfService == "" {
				return nil, err
			}
			return meta.TermsOfService, err
		}, directory),
		rest.Handle("GET"+root+"/account", func(context.Context, *rest.Call) (any, error) {
			return h.acme.ACMEAccounts(), nil
		}),
		rest.Handle("POST"+root+"/account", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.acme.RegisterACMEAccount(ctx, api.ACMERegistration{
				Name:      cmp.Or(c.Args["name"], acmeconf.DefaultAccount),
				Directory: cmp.Or(c.Args["directory"], api.LetsEncrypt),
				TOS:       c.Args["tos_url"], Emails: pveconf.SplitList(c.Args["contact"]),
				EABKeyID: c.Args["eab-kid"], EABKey: c.Args["eab-hmac-key"],
			})
		}, rest.Text("name"), rest.Text("contact"), directory, rest.Text("tos_url"), rest.Text("eab-kid"),
			rest.Secret(rest.Text("eab-hmac-key"))),
		rest.Handle("GET"+one, func(_ context.Context, c *rest.Call) (any, error) {
			return h.acme.ACMEAccount(c.Args["name"])
		}),
		rest.Handle("PUT"+one, func(ctx context.Context, c *rest.Call) (any, error) {
			return h.acme.UpdateACMEAccount(ctx, c.Args["name"], pveconf.SplitList(c.Args["contact"]))
		}, rest.Text("contact")),
		rest.Handle("DELETE"+one, func(ctx context.Context, c *rest.Call) (any, error) {
			return h.acme.DeactivateACMEAccount(ctx, c.Args["name"])
		}),
	}
}

// meta lets only administrators choose the URL that the node requests.
func (h *Handler) meta(ctx context.Context, c *rest.Call) (api.ACMEMeta, error) {
	directory := cmp.Or(c.Args["directory"], api.LetsEncrypt)
	if directory != api.LetsEncrypt && directory != api.LetsEncryptStaging {
		if err := c.Caller.Need("/", "Sys.Modify"); err != nil {
			return api.ACMEMeta{}, err
		}
	}
	return h.acme.ACMEMeta(ctx, directory)
}

func (h *Handler) pluginRoutes() []rest.Route {
	const all, one = root + "/plugins", root + "/plugins/{id}"
	options := func(more ...rest.Param) []rest.Param {
		return append(more, rest.NoSchema(rest.Text("api")), rest.Secret(rest.MaxText("data", 32<<10)),
			rest.Flag("disable"),
			rest.Text("nodes"), rest.Count("validation-delay"))
	}
	fields := func(names ...string) rest.Object {
		o := rest.Object{}
		for _, name := range names {
			o[name] = rest.Object{"type": "string"}
		}
		return rest.Object{"fields": o}
	}
	return []rest.Route{
		rest.Handle("GET"+root+"/challenge-schema", func(context.Context, *rest.Call) (any, error) {
			apis := []rest.Object{
				{
					"id": acmeconf.NSUpdate, "name": "nsupdate (RFC 2136)", "type": "dns",
					"schema": fields(acmeconf.NSUpdateKeys()...),
				},
				{"id": acmeconf.Hook, "name": "Hook program", "type": "dns", "schema": fields("HOOK")},
			}
			for _, p := range acmeconf.Providers() {
				apis = append(apis, rest.Object{
					"id": p.ID, "name": p.Name, "type": "dns", "schema": fields(p.Keys()...),
				})
			}
			return apis, nil
		}),
		rest.Handle("GET"+all, func(_ context.Context, c *rest.Call) (any, error) {
			list, err := h.acme.ACMEPlugins()
			other := func(p api.ACMEPlugin) bool { return c.Args.Has("type") && p.Type != c.Args["type"] }
			return rest.OrEmpty(slices.DeleteFunc(list, other), err)
		}, rest.Text("type")),
		rest.Handle("GET"+one, func(_ context.Context, c *rest.Call) (any, error) {
			list, err := h.acme.ACMEPlugins()
			if i := slices.IndexFunc(list, func(p api.ACMEPlugin) bool { return p.Plugin == c.Args["id"] }); i >= 0 {
				return list[i], nil
			}
			return nil, cmp.Or(err, error(rest.NotFoundf("ACME plugin '%s' does not exist", c.Args["id"])))
		}),
		rest.Handle("POST"+all, func(ctx context.Context, c *rest.Call) (any, error) {
			e := api.Edit{Set: rest.Settings(c.Args, "id", "type")}
			return nil, h.acme.EditACMEPlugin(ctx, c.Args["id"], c.Args["type"], e)
		}, options(rest.Required(rest.Text("id")), rest.Required(rest.Text("type")))...),
		rest.Handle("PUT"+one, func(ctx context.Context, c *rest.Call) (any, error) {
			e, err := rest.ParseEdit(c.Args, []string{"api", "data", "disable", "nodes", "validation-delay"}, "id")
			if err != nil {
				return nil, err
			}
			return nil, h.acme.EditACMEPlugin(ctx, c.Args["id"], "", e)
		}, options(rest.Text("delete"), rest.Text("digest"))...),
		rest.Handle("DELETE"+one, func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.acme.RemoveACMEPlugin(ctx, c.Args["id"])
		}),
	}
}

func (h *Handler) certificateRoutes() []rest.Route {
	const node = " /nodes/{node}/certificates/acme"
	order := func(renew bool) rest.Handler {
		return func(ctx context.Context, c *rest.Call) (any, error) {
			return h.acme.OrderNodeCertificate(ctx, renew, c.Args.Bool("force"))
		}
	}
	return []rest.Route{
		rest.OnNode("GET"+node, rest.Index(node[1:])),
		rest.OnNode("POST"+node+"/certificate", order(false), rest.Flag("force")),
		rest.OnNode("PUT"+node+"/certificate", order(true), rest.Flag("force")),
		rest.OnNode("DELETE"+node+"/certificate", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.acme.RevokeNodeCertificate(ctx)
		}),
		rest.Handle("GET"+clusterCert, func(context.Context, *rest.Call) (any, error) {
			return h.acme.ClusterCertificate(), nil
		}),
		rest.Handle("POST"+clusterCert, func(ctx context.Context, c *rest.Call) (any, error) {
			return h.acme.OrderClusterCertificate(ctx, api.ACMEOrder{
				Account: c.Args["account"], Plugin: c.Args["plugin"], Alias: c.Args["alias"],
			})
		}, rest.MaxText("account", 64), rest.MaxText("plugin", 64), rest.MaxText("alias", 254)),
		rest.Handle("DELETE"+clusterCert, func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.acme.RevokeClusterCertificate(ctx)
		}),
	}
}
