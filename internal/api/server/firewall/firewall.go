package firewall

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/pveconf"
)

// wall is a firewall file during a request.
type wall struct {
	*firewall.File
	kind   firewall.Kind
	digest string
	args   rest.Args
}

// Handler serves the firewall configuration of the cluster, its nodes and its guests.
type Handler struct {
	firewalls api.Firewalls
	owned     rest.OwnerCheck
}

// New returns a handler that uses the given dependencies.
func New(firewalls api.Firewalls, owned rest.OwnerCheck) *Handler {
	return &Handler{firewalls: firewalls, owned: owned}
}

// Routes returns the firewall routes, which accept all parameters of the Proxmox VE schema.
func (h *Handler) Routes() []rest.Route {
	out := []rest.Route{
		rest.Handle("GET /cluster/firewall/macros", macros),
		h.readFirewall("/cluster/firewall/groups", wall.groups),
		h.editFirewall("POST /cluster/firewall/groups", wall.addGroup),
		h.editFirewall("DELETE /cluster/firewall/groups/{group}", wall.removeGroup),
		rest.Handle("GET /nodes/{node}/firewall", rest.Index("/nodes/{node}/firewall")),
		h.readFirewall("/nodes/{node}/firewall/options", wall.options),
		h.editFirewall("PUT /nodes/{node}/firewall/options", wall.setOptions),
	}
	for _, path := range []string{
		"/cluster/firewall/groups/{group}", "/cluster/firewall/rules", "/nodes/{node}/firewall/rules",
		"/nodes/{node}/qemu/{vmid}/firewall/rules", "/nodes/{node}/lxc/{vmid}/firewall/rules",
	} {
		out = append(out, h.readFirewall(path, wall.rules), h.editFirewall("POST "+path, wall.addRule),
			h.readFirewall(path+"/{pos}", wall.rule), h.editFirewall("PUT "+path+"/{pos}", wall.changeRule), h.editFirewall("DELETE "+path+"/{pos}", wall.removeRule))
	}
	for _, path := range []string{
		"/cluster/firewall", "/nodes/{node}/qemu/{vmid}/firewall", "/nodes/{node}/lxc/{vmid}/firewall",
	} {
		aliases, sets := path+"/aliases", path+"/ipset"
		out = append(out, rest.WithSchemaParams(rest.Handle("GET "+path, rest.Index(path))),
			h.readFirewall(path+"/options", wall.options), h.editFirewall("PUT "+path+"/options", wall.setOptions), h.readFirewall(path+"/refs", wall.refs),

			h.readFirewall(aliases, wall.aliases), h.editFirewall("POST "+aliases, wall.addAlias),
			h.readFirewall(aliases+"/{name}", wall.alias), h.editFirewall("PUT "+aliases+"/{name}", wall.changeAlias), h.editFirewall("DELETE "+aliases+"/{name}", wall.removeAlias),

			h.readFirewall(sets, wall.sets), h.editFirewall("POST "+sets, wall.addSet),
			h.readFirewall(sets+"/{name}", wall.entries), h.editFirewall("POST "+sets+"/{name}", wall.addEntry), h.editFirewall("DELETE "+sets+"/{name}", wall.removeSet),
			h.readFirewall(sets+"/{name}/{cidr...}", wall.entry), h.editFirewall("PUT "+sets+"/{name}/{cidr...}", wall.changeEntry),
			h.editFirewall("DELETE "+sets+"/{name}/{cidr...}", wall.removeEntry))
	}
	return out
}

func (h *Handler) readFirewall(path string, do func(wall) (any, error)) rest.Route {
	return rest.WithSchemaParams(rest.Handle("GET "+path, func(ctx context.Context, c *rest.Call) (any, error) {
		owner, err := h.ownerOf(ctx, c)
		if err != nil {
			return nil, err
		}
		f, digest, err := h.firewalls.Firewall(owner)
		if err != nil {
			return nil, err
		}
		return do(wall{f, owner.Kind(), digest, c.Args})
	}))
}

func (h *Handler) editFirewall(pattern string, do func(wall) error) rest.Route {
	return rest.WithSchemaParams(rest.Handle(pattern, func(ctx context.Context, c *rest.Call) (any, error) {
		owner, err := h.ownerOf(ctx, c)
		if err != nil {
			return nil, err
		}
		return nil, h.firewalls.EditFirewall(ctx, owner, c.Args["digest"], func(f *firewall.File) error { return do(wall{File: f, kind: owner.Kind(), args: c.Args}) })
	}))
}

// ownerOf returns the owner of the file that the request addresses.
func (h *Handler) ownerOf(ctx context.Context, c *rest.Call) (firewall.Owner, error) {
	switch {
	case c.Args.Has("vmid"):
		id, err := h.owned(ctx, c)
		return firewall.Owner{VMID: id}, err
	case c.Args.Has("node"):
		return firewall.Owner{Node: c.Node}, nil
	}
	return firewall.Owner{}, nil
}

// row is an object of a list, each of which has the digest.
func (w wall) row(comment string, o rest.Object) rest.Object {
	rest.SetNonEmpty(o, "comment", comment)
	o["digest"] = w.digest
	return o
}

func macros(context.Context, *rest.Call) (any, error) {
	out := []rest.Object{}
	for _, m := range firewall.Macros() {
		out = append(out, rest.Object{"macro": m.Name, "descr": m.Description})
	}
	return out, nil
}

func (w wall) options() (any, error) {
	out := rest.Object{"enable": rest.Bit(w.kind == firewall.OfNode), "digest": w.digest}
	for key, value := range w.Options {
		out[key] = rest.NumberOf(value)
	}
	return out, nil
}

func (w wall) setOptions() error {
	for _, key := range pveconf.SplitList(w.args["delete"]) {
		delete(w.Options, key)
	}
	for key, value := range rest.Settings(w.args, "delete", "digest", "node", "vmid") {
		if key == "enable" && value != "0" {
			value = "1" // the cluster's is a number
		}
		if err := w.SetOption(w.kind, key, value); err != nil {
			return err
		}
	}
	return nil
}

// refs are the names that a rule here can have.
func (w wall) refs() (any, error) {
	out, scope := []rest.Object{}, "dc/"
	if w.kind == firewall.OfGuest {
		scope = "guest/"
	}
	add := func(kind, sign, name, comment string) {
		if want := w.args["type"]; want == "" || want == kind {
			o := rest.Object{
				"type": kind, "name": name, "ref": sign + scope + name,
				"scope": strings.TrimSuffix(scope, "/"),
			}
			rest.SetNonEmpty(o, "comment", comment)
			out = append(out, o)
		}
	}
	for _, a := range w.Aliases {
		add("alias", "", a.Name, a.Comment)
	}
	for _, set := range w.Sets {
		add("ipset", "+", set.Name, set.Comment)
	}
	return out, nil
}

func (w wall) aliases() (any, error) {
	out := []rest.Object{}
	for _, a := range w.Aliases {
		out = append(out, w.row(a.Comment, rest.Object{"name": a.Name, "cidr": a.CIDR}))
	}
	return out, nil
}

func (w wall) addAlias() error {
	return w.AddAlias(firewall.Alias{Name: w.args["name"], CIDR: w.args["cidr"], Comment: w.args["comment"]})
}

func (w wall) alias() (any, error) {
	i := w.Alias(w.args["name"])
	if i < 0 {
		return nil, rest.InvalidParam("name", "no such alias")
	}
	a := w.Aliases[i]
	return w.row(a.Comment, rest.Object{"name": a.Name, "cidr": a.CIDR}), nil
}

func (w wall) changeAlias() error {
	i := w.Alias(w.args["name"])
	if i < 0 {
		return rest.InvalidParam("name", "no such alias")
	}
	name := w.Aliases[i].Name
	if w.args["rename"] != "" {
		name = w.args["rename"]
	}
	w.Aliases = slices.Delete(w.Aliases, i, i+1)
	return w.AddAlias(firewall.Alias{Name: name, CIDR: w.args["cidr"], Comment: w.args["comment"]})
}

func (w wall) removeAlias() error {
	if i := w.Alias(w.args["name"]); i >= 0 {
		w.Aliases = slices.Delete(w.Aliases, i, i+1)
	}
	return nil
}
