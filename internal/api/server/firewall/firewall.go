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

// requestFile is a firewall file together with the request that reads or edits it.
type requestFile struct {
	*firewall.File
	kind   firewall.Kind
	digest string
	args   rest.Args
}

// Handler serves the firewall configuration of the cluster, its nodes and its guests.
type Handler struct {
	firewalls  api.Firewalls
	checkOwner rest.OwnerCheck
}

// New returns a handler that uses the given dependencies.
func New(firewalls api.Firewalls, checkOwner rest.OwnerCheck) *Handler {
	return &Handler{firewalls: firewalls, checkOwner: checkOwner}
}

// Routes returns the firewall routes, which accept all parameters of the Proxmox VE schema.
func (h *Handler) Routes() []rest.Route {
	out := []rest.Route{
		rest.Handle("GET /cluster/firewall/macros", macros),
		h.readFirewall("/cluster/firewall/groups", requestFile.groups),
		h.editFirewall("POST /cluster/firewall/groups", requestFile.addGroup),
		h.editFirewall("DELETE /cluster/firewall/groups/{group}", requestFile.removeGroup),
		rest.Handle("GET /nodes/{node}/firewall", rest.Index("/nodes/{node}/firewall")),
		h.readFirewall("/nodes/{node}/firewall/options", requestFile.options),
		h.editFirewall("PUT /nodes/{node}/firewall/options", requestFile.setOptions),
	}
	for _, path := range []string{
		"/cluster/firewall/groups/{group}", "/cluster/firewall/rules", "/nodes/{node}/firewall/rules",
		"/nodes/{node}/qemu/{vmid}/firewall/rules", "/nodes/{node}/lxc/{vmid}/firewall/rules",
	} {
		out = append(out, h.readFirewall(path, requestFile.rules), h.editFirewall("POST "+path, requestFile.addRule),
			h.readFirewall(path+"/{pos}", requestFile.rule),
			h.editFirewall("PUT "+path+"/{pos}", requestFile.changeRule),
			h.editFirewall("DELETE "+path+"/{pos}", requestFile.removeRule))
	}
	for _, path := range []string{
		"/cluster/firewall", "/nodes/{node}/qemu/{vmid}/firewall", "/nodes/{node}/lxc/{vmid}/firewall",
	} {
		aliases, sets := path+"/aliases", path+"/ipset"
		out = append(out, rest.WithSchemaParams(rest.Handle("GET "+path, rest.Index(path))),
			h.readFirewall(path+"/options", requestFile.options),
			h.editFirewall("PUT "+path+"/options", requestFile.setOptions),
			h.readFirewall(path+"/refs", requestFile.refs),

			h.readFirewall(aliases, requestFile.aliases), h.editFirewall("POST "+aliases, requestFile.addAlias),
			h.readFirewall(aliases+"/{name}", requestFile.alias),
			h.editFirewall("PUT "+aliases+"/{name}", requestFile.changeAlias),
			h.editFirewall("DELETE "+aliases+"/{name}", requestFile.removeAlias),

			h.readFirewall(sets, requestFile.sets), h.editFirewall("POST "+sets, requestFile.addSet),
			h.readFirewall(sets+"/{name}", requestFile.entries),
			h.editFirewall("POST "+sets+"/{name}", requestFile.addEntry),
			h.editFirewall("DELETE "+sets+"/{name}", requestFile.removeSet),
			h.readFirewall(sets+"/{name}/{cidr...}", requestFile.entry),
			h.editFirewall("PUT "+sets+"/{name}/{cidr...}", requestFile.changeEntry),
			h.editFirewall("DELETE "+sets+"/{name}/{cidr...}", requestFile.removeEntry))
	}
	return out
}

func (h *Handler) readFirewall(path string, do func(requestFile) (any, error)) rest.Route {
	return rest.WithSchemaParams(rest.Handle("GET "+path, func(ctx context.Context, c *rest.Call) (any, error) {
		owner, err := h.ownerOf(ctx, c)
		if err != nil {
			return nil, err
		}
		f, digest, err := h.firewalls.Firewall(owner)
		if err != nil {
			return nil, err
		}
		return do(requestFile{f, owner.Kind(), digest, c.Args})
	}))
}

func (h *Handler) editFirewall(pattern string, do func(requestFile) error) rest.Route {
	return rest.WithSchemaParams(rest.Handle(pattern, func(ctx context.Context, c *rest.Call) (any, error) {
		owner, err := h.ownerOf(ctx, c)
		if err != nil {
			return nil, err
		}
		return nil, h.firewalls.EditFirewall(ctx, owner, c.Args["digest"], func(f *firewall.File) error {
			return do(requestFile{File: f, kind: owner.Kind(), args: c.Args})
		})
	}))
}

// ownerOf returns the owner of the file that the request addresses.
func (h *Handler) ownerOf(ctx context.Context, c *rest.Call) (firewall.Owner, error) {
	switch {
	case c.Args.Has("vmid"):
		id, err := h.checkOwner(ctx, c)
		return firewall.Owner{VMID: id}, err
	case c.Args.Has("node"):
		return firewall.Owner{Node: c.Node}, nil
	}
	return firewall.Owner{}, nil
}

// row adds the comment and the file's digest to an entry of a list.
func (rf requestFile) row(comment string, o rest.Object) rest.Object {
	rest.SetNonEmpty(o, "comment", comment)
	o["digest"] = rf.digest
	return o
}

func macros(context.Context, *rest.Call) (any, error) {
	out := []rest.Object{}
	for _, m := range firewall.Macros() {
		out = append(out, rest.Object{"macro": m.Name, "descr": m.Description})
	}
	return out, nil
}

func (rf requestFile) options() (any, error) {
	out := rest.Object{"enable": rest.Bit(rf.kind == firewall.OfNode), "digest": rf.digest}
	for key, value := range rf.Options {
		out[key] = rest.NumberOf(value)
	}
	return out, nil
}

func (rf requestFile) setOptions() error {
	for _, key := range pveconf.SplitList(rf.args["delete"]) {
		delete(rf.Options, key)
	}
	for key, value := range rest.Settings(rf.args, "delete", "digest", "node", "vmid") {
		if key == "enable" && value != "0" {
			value = "1" // the cluster's option is an integer
		}
		if err := rf.SetOption(rf.kind, key, value); err != nil {
			return err
		}
	}
	return nil
}

// refs lists the aliases and IP sets that the file's rules can refer to.
func (rf requestFile) refs() (any, error) {
	out, scope := []rest.Object{}, "dc/"
	if rf.kind == firewall.OfGuest {
		scope = "guest/"
	}
	add := func(kind, sign, name, comment string) {
		if want := rf.args["type"]; want == "" || want == kind {
			o := rest.Object{
				"type": kind, "name": name, "ref": sign + scope + name,
				"scope": strings.TrimSuffix(scope, "/"),
			}
			rest.SetNonEmpty(o, "comment", comment)
			out = append(out, o)
		}
	}
	for _, a := range rf.Aliases {
		add("alias", "", a.Name, a.Comment)
	}
	for _, set := range rf.Sets {
		add("ipset", "+", set.Name, set.Comment)
	}
	return out, nil
}

func (rf requestFile) aliases() (any, error) {
	out := []rest.Object{}
	for _, a := range rf.Aliases {
		out = append(out, rf.row(a.Comment, rest.Object{"name": a.Name, "cidr": a.CIDR}))
	}
	return out, nil
}

func (rf requestFile) addAlias() error {
	return rf.AddAlias(firewall.Alias{Name: rf.args["name"], CIDR: rf.args["cidr"], Comment: rf.args["comment"]})
}

func (rf requestFile) alias() (any, error) {
	i := rf.Alias(rf.args["name"])
	if i < 0 {
		return nil, rest.InvalidParam("name", "no such alias")
	}
	a := rf.Aliases[i]
	return rf.row(a.Comment, rest.Object{"name": a.Name, "cidr": a.CIDR}), nil
}

func (rf requestFile) changeAlias() error {
	i := rf.Alias(rf.args["name"])
	if i < 0 {
		return rest.InvalidParam("name", "no such alias")
	}
	name := rf.Aliases[i].Name
	if rf.args["rename"] != "" {
		name = rf.args["rename"]
	}
	rf.Aliases = slices.Delete(rf.Aliases, i, i+1)
	return rf.AddAlias(firewall.Alias{Name: name, CIDR: rf.args["cidr"], Comment: rf.args["comment"]})
}

func (rf requestFile) removeAlias() error {
	if i := rf.Alias(rf.args["name"]); i >= 0 {
		rf.Aliases = slices.Delete(rf.Aliases, i, i+1)
	}
	return nil
}
