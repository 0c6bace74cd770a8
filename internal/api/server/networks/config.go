// Package networks serves guest networks: Proxmox VE's SDN API for zones, VNets, subnets and addresses, and Sauh's own
// private networks and port forwards. Lists show only what the user may see. Start with [Config].
package networks

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

const (
	allocate = "SDN.Allocate"
	audit    = "SDN.Audit"
	use      = "SDN.Use"
	token    = "lock-token"
)

// Config serves the zones, VNets and subnets, and applies their changes.
type Config struct{ sdn api.SDN }

// NewConfig returns a handler that uses the given dependencies.
func NewConfig(s api.SDN) *Config { return &Config{sdn: s} }

// options returns the parameters that are options of a kind. core/sdn refuses the unsupported ones, with a remedy.
func options(k sdn.Kind) (params []rest.Param) {
	supported := map[sdn.Kind]string{
		sdn.ZoneKind:   "bridge dhcp dnszone ipam mtu nodes peers vxlan-port",
		sdn.VNetKind:   "alias tag vlanaware zone " + sdn.BindKey,
		sdn.SubnetKind: "dhcp-dns-server dnszoneprefix gateway snat " + sdn.AllowKey,
	}
	unsupported := map[sdn.Kind]string{
		sdn.ZoneKind: "advertise-subnets bridge-disable-mac-learning controller disable-arp-nd-suppression dns dp-id " +
			"exitnodes exitnodes-local-routing exitnodes-primary fabric mac reversedns rt-import tag vrf-vxlan",
		sdn.VNetKind: "isolate-ports",
	}
	for name := range strings.FieldsSeq(supported[k]) {
		params = append(params, rest.Text(name))
	}
	for name := range strings.FieldsSeq(unsupported[k]) {
		params = append(params, rest.Unsupported(rest.Text(name)))
	}
	if k == sdn.SubnetKind {
		params = append(params, rest.List(sdn.RangeKey))
	}
	return params
}

// Routes returns the routes that h serves.
func (h *Config) Routes() []rest.Route {
	lock, release := rest.Secret(rest.Text(token)), rest.Flag("release-lock")
	routes := []rest.Route{
		rest.Handle("GET /cluster/sdn", rest.Index("/cluster/sdn")),
		rest.Handle("PUT /cluster/sdn", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.sdn.ApplySDN(ctx, c.Args[token], releasesLock(c))
		}, lock, release),
		rest.Handle("POST /cluster/sdn/rollback", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.sdn.RollBackSDN(ctx, c.Args[token], releasesLock(c))
		}, lock, release),
		rest.Handle("POST /cluster/sdn/lock", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.sdn.LockSDN(ctx, c.Args.Bool("allow-pending"))
		}, rest.Flag("allow-pending")),
		rest.Handle("DELETE /cluster/sdn/lock", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.sdn.UnlockSDN(ctx, c.Args[token], c.Args.Bool("force"))
		}, lock, rest.Flag("force")),
		rest.Handle("GET /sauh/sdn/changes", h.changes),
	}
	paths := []string{"/cluster/sdn/zones", "/cluster/sdn/vnets", "/cluster/sdn/vnets/{vnet}/subnets"}
	for _, k := range sdn.Kinds() {
		o, all, one := objects{h.sdn, k}, paths[k], paths[k]+"/{"+k.String()+"}"
		views := []rest.Param{rest.Flag("pending"), rest.Flag("running")}
		filters := slices.Clone(views)
		if k == sdn.ZoneKind {
			filters = append(filters, rest.Text("type"))
		}
		routes = append(routes,
			rest.Handle("GET "+all, o.list, filters...),
			rest.Handle("GET "+one, o.show, views...),
			rest.Handle("POST "+all, o.create, append(options(k), lock, rest.Text("type"), rest.Text(k.String()))...),
			rest.Handle("PUT "+one, o.update, append(options(k), lock, rest.Text("delete"), rest.Text("digest"))...),
			rest.Handle("DELETE "+one, o.remove, lock))
	}
	return routes
}

func releasesLock(c *rest.Call) bool { return c.Args["release-lock"] != "0" }

func (h *Config) changes(context.Context, *rest.Call) (any, error) {
	st, err := h.sdn.SDNState()
	if err != nil {
		return nil, err
	}
	out := api.NetworkChanges{Changes: []api.NetworkChange{}, Locked: st.Lock != ""}
	problems, err := h.sdn.SDNProblems()
	if err != nil { // a file that cannot be parsed can still be rolled back
		out.Problems = []string{err.Error()}
		return out, nil
	}
	for _, p := range problems {
		out.Problems = append(out.Problems, p.String())
	}
	changes, err := st.Changes()
	for _, c := range changes {
		change := api.NetworkChange{Kind: c.Kind.String(), ID: c.ID, State: c.State()}
		if change.State != sdn.StateDeleted {
			for key, values := range c.Changed() {
				change.Settings = append(change.Settings, key+"="+strings.Join(values, " "))
			}
		}
		slices.Sort(change.Settings)
		out.Changes = append(out.Changes, change)
	}
	return out, err
}

// objects serves the objects of one kind.
type objects struct {
	sdn  api.SDN
	kind sdn.Kind
}

// viewedObject is an SDN object in the view that the request asks for, such as the running or the pending one.
type viewedObject struct {
	section pveconf.Section // its newest version in that view
	row     rest.Object
}

func (o objects) view(c *rest.Call, k sdn.Kind) (out []viewedObject, err error) {
	st, err := o.sdn.SDNState()
	if err != nil {
		return nil, err
	}
	if c.Args.Bool("running") && !c.Args.Bool("pending") {
		st.Pending = st.Running
	}
	all, err := st.Compare(k)
	for _, object := range all {
		v := viewedObject{section: object.Pending, row: render(k, object.ID, object.Pending)}
		if object.State() == sdn.StateDeleted {
			v.section = object.Running
		}
		if c.Args.Bool("pending") {
			v.row = renderPending(object, v.section)
		} else if object.State() == sdn.StateDeleted {
			continue
		}
		v.row["digest"] = pveconf.Digest([]byte(st.Pending[k]))
		out = append(out, v)
	}
	return out, err
}

func numericKeys() []string {
	return strings.Fields("mtu tag vxlan-port snat vlanaware isolate-ports bridge-disable-mac-learning " + sdn.BindKey)
}

func renderSettings(set sdn.Settings) rest.Object {
	values := map[string]string{}
	for key, v := range set {
		if values[key] = "deleted"; len(v) > 0 {
			values[key] = v[0]
		}
	}
	row := rest.SectionObject(values, numericKeys()...)
	if len(set[sdn.RangeKey]) > 0 {
		row[sdn.RangeKey] = set[sdn.RangeKey]
	}
	return row
}

func render(k sdn.Kind, id string, s pveconf.Section) rest.Object {
	set := sdn.SettingsOf(s)
	row := renderSettings(set)
	row["type"], row[k.String()] = s.Type, id
	if k != sdn.SubnetKind {
		return row
	}
	ranges := []rest.Object{}
	for _, text := range set[sdn.RangeKey] {
		if r, err := sdn.ParseRange(text); err == nil {
			ranges = append(ranges, rest.Object{"start-address": r.Start, "end-address": r.End})
		}
	}
	row["id"], row[sdn.RangeKey] = id, ranges
	if zone, prefix := sdn.ParseSubnetID(id); prefix.IsValid() {
		row["zone"], row["cidr"], row["network"], row["mask"] = zone, prefix, prefix.Addr(), strconv.Itoa(prefix.Bits())
	}
	return row
}

// renderPending returns the running values, with the changes in the field "pending".
func renderPending(object sdn.Comparison, newest pveconf.Section) rest.Object {
	row, changed := render(object.Kind, object.ID, object.Running), object.Changed()
	if row["type"] = newest.Type; object.Kind == sdn.SubnetKind {
		row["vnet"], _ = newest.Get("vnet")
		delete(changed, "vnet")
	}
	if object.State() == sdn.StateDeleted {
		clear(changed)
	}
	if object.State() != "" {
		row["state"], row["pending"] = object.State(), renderSettings(changed)
	}
	return row
}

func vnetPath(vnet pveconf.Section) string {
	zone, _ := vnet.Get("zone")
	return sdn.ACLPath(zone, vnet.ID)
}

func (o objects) find(c *rest.Call, k sdn.Kind) (viewedObject, error) {
	all, err := o.view(c, k)
	if err != nil {
		return viewedObject{}, err
	}
	id := c.Args[k.String()]
	i := slices.IndexFunc(all, func(v viewedObject) bool { return v.section.ID == id && belongs(c, k, v.section) })
	if i < 0 {
		return viewedObject{}, sdn.NotFound(k, id)
	}
	return all[i], nil
}

// belongs reports whether an object is below the request's path: a subnet must be in the path's VNet.
func belongs(c *rest.Call, k sdn.Kind, s pveconf.Section) bool {
	vnet, _ := s.Get("vnet")
	return k != sdn.SubnetKind || vnet == c.Args["vnet"]
}

// mayRead checks the permission on the VNet in the path, if there is one.
func (o objects) mayRead(c *rest.Call) error {
	if !c.Args.Has("vnet") {
		return nil
	}
	vnet, err := o.find(c, sdn.VNetKind)
	if err != nil {
		return err
	}
	return c.Caller.NeedAny(vnetPath(vnet.section), audit, allocate)
}

func (o objects) list(_ context.Context, c *rest.Call) (any, error) {
	if err := o.mayRead(c); err != nil {
		return nil, err
	}
	all, err := o.view(c, o.kind)
	out := []rest.Object{}
	for _, v := range all {
		visible := belongs(c, o.kind, v.section) && (!c.Args.Has("type") || c.Args["type"] == v.section.Type)
		switch o.kind {
		case sdn.ZoneKind:
			visible = visible && c.Caller.NeedAny(sdn.ACLPath(v.section.ID, ""), audit, allocate) == nil
		case sdn.VNetKind:
			visible = c.Caller.NeedAny(vnetPath(v.section), audit, allocate) == nil
		case sdn.SubnetKind:
		}
		if visible {
			out = append(out, v.row)
		}
	}
	return out, err
}

func (o objects) show(_ context.Context, c *rest.Call) (any, error) {
	if err := o.mayRead(c); err != nil {
		return nil, err
	}
	v, err := o.find(c, o.kind)
	return v.row, err
}

// settings returns the options that a request sets or deletes.
func (o objects) settings(c *rest.Call) (sdn.Settings, error) {
	set := sdn.Settings{}
	for _, p := range options(o.kind) {
		switch {
		case !c.Args.Has(p.Name):
		case p.Kind == rest.KindList:
			set[p.Name] = c.Args.List(p.Name)
		default:
			set[p.Name] = []string{c.Args[p.Name]}
		}
	}
	for _, key := range pveconf.SplitList(c.Args["delete"]) { // any key, so that one from a copied file can be removed
		if len(set[key]) > 0 {
			return nil, rest.InvalidParam("delete", "unable to set and delete '%s' at the same time", key)
		}
		set[key] = nil
	}
	if c.Args[sdn.AllowKey] != "" { // it opens the management network
		return set, c.Caller.Need("/", "Sys.Modify")
	}
	return set, nil
}

// mayChange checks the permission on the VNet in the path as f has it, and returns that VNet's zone.
func mayChange(c *rest.Call, f *sdn.Files) (zone string, err error) {
	vnet, err := f.Find(sdn.VNetKind, c.Args["vnet"])
	if err != nil {
		return "", err
	}
	zone, _ = vnet.Get("zone")
	return zone, c.Caller.Need(vnetPath(vnet), allocate)
}

func (o objects) create(ctx context.Context, c *rest.Call) (any, error) {
	set, err := o.settings(c)
	if err != nil {
		return nil, err
	}
	return nil, o.sdn.EditSDN(ctx, c.Args[token], o.kind, "", func(f *sdn.Files) error {
		typ, id := o.kind.String(), c.Args[o.kind.String()]
		switch o.kind {
		case sdn.ZoneKind:
			typ = c.Args["type"]
		case sdn.VNetKind:
		case sdn.SubnetKind:
			zone, err := mayChange(c, f)
			if err != nil {
				return err
			}
			id, set["vnet"] = sdn.SubnetID(zone, id), []string{c.Args["vnet"]}
		}
		return f.Add(o.kind, typ, id, set)
	})
}

// edit changes the object that the path names.
func (o objects) edit(ctx context.Context, c *rest.Call, change func(f *sdn.Files, id string) error) error {
	id := c.Args[o.kind.String()]
	return o.sdn.EditSDN(ctx, c.Args[token], o.kind, id, func(f *sdn.Files) error {
		if o.kind == sdn.ZoneKind { // the schema has already checked the permission on a zone
			return change(f, id)
		}
		zone, err := mayChange(c, f)
		if err == nil && c.Args.Has("zone") && c.Args["zone"] != zone {
			err = c.Caller.Need(sdn.ACLPath(c.Args["zone"], ""), allocate)
		}
		if err != nil {
			return err
		}
		if s, err := f.Find(o.kind, id); err == nil && !belongs(c, o.kind, s) {
			return sdn.NotFound(o.kind, id)
		}
		return change(f, id)
	})
}

func (o objects) update(ctx context.Context, c *rest.Call) (any, error) {
	set, err := o.settings(c)
	if err != nil {
		return nil, err
	}
	return nil, o.edit(ctx, c, func(f *sdn.Files, id string) error {
		return f.Update(o.kind, id, set, c.Args["digest"])
	})
}

func (o objects) remove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, o.edit(ctx, c, func(f *sdn.Files, id string) error { return f.Remove(o.kind, id) })
}
