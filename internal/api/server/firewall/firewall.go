package api

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Firewalls are the files by which guests' cards are filtered. The cluster's has the number 0.
type Firewalls interface {
	// Firewall is what a file says, which nobody changes.
	Firewall(id model.VMID) (f *firewall.File, digest string, err error)
	// EditFirewall has change, which may be called several times, change what a file says. Errors: model.ErrConflict if it has another digest, "" for
	// any, model.ErrInvalid, and model.ErrBusy for what another file names.
	EditFirewall(ctx context.Context, id model.VMID, digest string, change func(*firewall.File) error) error
}

// wall is a firewall file during a request.
type wall struct {
	*firewall.File
	kind   firewall.Kind
	digest string
	args   args
}

// firewallRoutes have the parameters of Proxmox VE's schema, all of them. Rules for nodes, in /cluster/firewall/rules and below /nodes/{node}/firewall, are not made.
func (s *server) firewallRoutes() []route {
	out := []route{
		here("GET /cluster/firewall/macros", macros),
		s.readFirewall("/cluster/firewall/groups", wall.groups),
		s.editFirewall("POST /cluster/firewall/groups", wall.addGroup),
		s.editFirewall("DELETE /cluster/firewall/groups/{group}", wall.removeGroup),
	}
	for _, path := range []string{"/cluster/firewall/groups/{group}", "/nodes/{node}/qemu/{vmid}/firewall/rules"} {
		out = append(out, s.readFirewall(path, wall.rules), s.editFirewall("POST "+path, wall.addRule),
			s.readFirewall(path+"/{pos}", wall.rule), s.editFirewall("PUT "+path+"/{pos}", wall.changeRule), s.editFirewall("DELETE "+path+"/{pos}", wall.removeRule))
	}
	for _, path := range []string{"/cluster/firewall", "/nodes/{node}/qemu/{vmid}/firewall"} {
		aliases, sets := path+"/aliases", path+"/ipset"
		out = append(out, s.withAll(here("GET "+path, s.index(path))),
			s.readFirewall(path+"/options", wall.options), s.editFirewall("PUT "+path+"/options", wall.setOptions), s.readFirewall(path+"/refs", wall.refs),

			s.readFirewall(aliases, wall.aliases), s.editFirewall("POST "+aliases, wall.addAlias),
			s.readFirewall(aliases+"/{name}", wall.alias), s.editFirewall("PUT "+aliases+"/{name}", wall.changeAlias), s.editFirewall("DELETE "+aliases+"/{name}", wall.removeAlias),

			s.readFirewall(sets, wall.sets), s.editFirewall("POST "+sets, wall.addSet),
			s.readFirewall(sets+"/{name}", wall.entries), s.editFirewall("POST "+sets+"/{name}", wall.addEntry), s.editFirewall("DELETE "+sets+"/{name}", wall.removeSet),
			s.readFirewall(sets+"/{name}/{cidr...}", wall.entry), s.editFirewall("PUT "+sets+"/{name}/{cidr...}", wall.changeEntry),
			s.editFirewall("DELETE "+sets+"/{name}/{cidr...}", wall.removeEntry))
	}
	return out
}

func (s *server) readFirewall(path string, do func(wall) (any, error)) route {
	return s.withAll(here("GET "+path, func(ctx context.Context, c *call) (any, error) {
		id, kind, err := s.firewallOf(ctx, c)
		if err != nil {
			return nil, err
		}
		f, digest, err := s.b.Firewalls.Firewall(id)
		if err != nil {
			return nil, err
		}
		return do(wall{f, kind, digest, c.args})
	}))
}

func (s *server) editFirewall(pattern string, do func(wall) error) route {
	return s.withAll(here(pattern, func(ctx context.Context, c *call) (any, error) {
		id, kind, err := s.firewallOf(ctx, c)
		if err != nil {
			return nil, err
		}
		return nil, s.b.Firewalls.EditFirewall(ctx, id, c.args["digest"], func(f *firewall.File) error { return do(wall{File: f, kind: kind, args: c.args}) })
	}))
}

// firewallOf is the guest that a request is about, and 0 for the cluster.
func (s *server) firewallOf(ctx context.Context, c *call) (model.VMID, firewall.Kind, error) {
	if !c.args.has("vmid") {
		return 0, firewall.OfCluster, nil
	}
	id, err := s.owned(ctx, c)
	return id, firewall.OfGuest, err
}

// row is an object of a list, each of which has the digest.
func (w wall) row(comment string, o obj) obj {
	put(o, "comment", comment)
	o["digest"] = w.digest
	return o
}

func macros(context.Context, *call) (any, error) {
	out := []obj{}
	for _, m := range firewall.Macros() {
		out = append(out, obj{"macro": m.Name, "descr": m.Description})
	}
	return out, nil
}

func (w wall) options() (any, error) {
	out := obj{"enable": 0, "digest": w.digest}
	for key, value := range w.Options {
		out[key] = numberOf(value)
	}
	return out, nil
}

func (w wall) setOptions() error {
	for _, key := range pveconf.SplitList(w.args["delete"]) {
		delete(w.Options, key)
	}
	for key, value := range settings(w.args, "delete", "digest", "node", "vmid") {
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
	out, scope := []obj{}, "dc/"
	if w.kind == firewall.OfGuest {
		scope = "guest/"
	}
	add := func(kind, sign, name, comment string) {
		if want := w.args["type"]; want == "" || want == kind {
			o := obj{"type": kind, "name": name, "ref": sign + scope + name, "scope": strings.TrimSuffix(scope, "/")}
			put(o, "comment", comment)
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
	out := []obj{}
	for _, a := range w.Aliases {
		out = append(out, w.row(a.Comment, obj{"name": a.Name, "cidr": a.CIDR}))
	}
	return out, nil
}

func (w wall) addAlias() error {
	return w.AddAlias(firewall.Alias{Name: w.args["name"], CIDR: w.args["cidr"], Comment: w.args["comment"]})
}

func (w wall) alias() (any, error) {
	i := w.Alias(w.args["name"])
	if i < 0 {
		return nil, invalidParam("name", "no such alias")
	}
	a := w.Aliases[i]
	return w.row(a.Comment, obj{"name": a.Name, "cidr": a.CIDR}), nil
}

func (w wall) changeAlias() error {
	i := w.Alias(w.args["name"])
	if i < 0 {
		return invalidParam("name", "no such alias")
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
