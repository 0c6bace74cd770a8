package cluster

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Options serves the datacenter options.
type Options struct {
	datacenter api.DatacenterOptions
}

// NewOptions returns a handler that uses the given dependencies.
func NewOptions(datacenter api.DatacenterOptions) *Options {
	return &Options{datacenter: datacenter}
}

// Routes returns the routes that h serves.
func (h *Options) Routes() []rest.Route {
	params := []rest.Param{rest.Text("delete"), rest.Text("digest")}
	for _, k := range api.OptionKeys() {
		p := rest.Text(k)
		if k == "http_proxy" {
			p = rest.Secret(p)
		}
		params = append(params, p)
	}
	for _, k := range pveconf.ForeignDatacenterKeys() {
		params = append(params, rest.Unsupported(rest.Text(k)))
	}
	return []rest.Route{
		rest.Handle("GET /cluster/options", h.options),
		rest.Handle("PUT /cluster/options", h.optionsSet, params...),
	}
}

// options returns the options with property strings split into objects, as Proxmox VE does.
func (h *Options) options(ctx context.Context, c *rest.Call) (any, error) {
	values, digest, err := h.datacenter.Options(ctx)
	if err != nil {
		return nil, err
	}
	out := rest.Object{"digest": digest, "allowed-tags": h.allowedTags(c, pveconf.DatacenterOf(values))}
	for k, v := range values {
		out[k] = v
		switch k {
		case "ha", "crs", "migration", "replication", "next-id", "notify", "tag-style", "user-tag-access", "u2f",
			"webauthn":
			out[k] = propertyObject(v)
		case "registered-tags":
			out[k] = append([]string{}, pveconf.SplitList(v)...)
		case "max_workers":
			out[k] = rest.NumberOf(v)
		}
	}
	return out, nil
}

// allowedTags returns the known tags that the user may set.
func (h *Options) allowedTags(c *rest.Call, d pveconf.Datacenter) []string {
	existing := render.VisibleTags(c, h.datacenter.GuestTags())
	rules, _ := d.TagAccess() // invalid rules allow nothing
	tags := slices.Concat(existing, rules.List, rules.Registered)
	if !c.Caller.Has("/", "Sys.Modify") {
		tags = slices.DeleteFunc(tags, func(tag string) bool { return !rules.Allows(tag, existing) })
	}
	slices.Sort(tags)
	return append([]string{}, slices.Compact(tags)...)
}

// propertyObject converts a property string to an object, in which flags are numbers.
func propertyObject(v string) any {
	o := rest.Object{}
	for part := range strings.SplitSeq(v, ",") {
		key, value, ok := strings.Cut(part, "=")
		if !ok && (part == "secure" || part == "insecure") { // the only property that may omit its key
			key, value, ok = "type", part, true
		}
		if !ok {
			return v
		}
		if o[key] = value; key == "user-allow-list" {
			o[key] = append([]string{}, pveconf.SplitList(value)...)
		}
		if key == "ha-auto-rebalance" || key == "ha-rebalance-on-start" || key == "case-sensitive" ||
			strings.HasSuffix(key, "-threshold") ||
			strings.HasSuffix(key, "-margin") || strings.HasSuffix(key, "-duration") {
			o[key] = rest.NumberOf(value)
		}
	}
	return o
}

func (h *Options) optionsSet(ctx context.Context, c *rest.Call) (any, error) {
	for _, k := range pveconf.ForeignDatacenterKeys() {
		if why := pveconf.WhyIgnored(k, c.Args[k]); c.Args.Has(k) && why != "" {
			return nil, rest.InvalidParam(k, "has no effect in this version: %s", why)
		}
	}
	e, err := rest.ParseEdit(c.Args, pveconf.SplitList(c.Args["delete"])) // the backend knows which keys the file has
	if err != nil {
		return nil, err
	}
	return nil, h.datacenter.SetOptions(ctx, e)
}
