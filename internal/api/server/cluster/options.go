package cluster

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// foreignOptions are keys that Proxmox VE has and that have no effect here: they are refused by name rather than as unknown.
func foreignOptions() []string {
	return strings.Fields("consent-text email_from fencing http_proxy language location mac_prefix max_workers " +
		"migration_unsecure next-id notify registered-tags replication u2f user-tag-access webauthn")
}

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
		params = append(params, rest.Text(k))
	}
	for _, k := range foreignOptions() {
		params = append(params, rest.Unsupported(rest.Text(k)))
	}
	return []rest.Route{
		rest.Handle("GET /cluster/options", h.options),
		rest.Handle("PUT /cluster/options", h.optionsSet, params...),
	}
}

// options has what consists of parts taken apart, as Proxmox VE does.
func (h *Options) options(ctx context.Context, _ *rest.Call) (any, error) {
	values, digest, err := h.datacenter.Options(ctx)
	if err != nil {
		return nil, err
	}
	out := rest.Object{"digest": digest}
	for k, v := range values {
		out[k] = v
		if k == "ha" || k == "crs" || k == "migration" || k == "tag-style" {
			out[k] = apart(v)
		}
	}
	return out, nil
}

// apart is a property string as an object; its flags are numbers.
func apart(v string) any {
	o := rest.Object{}
	for part := range strings.SplitSeq(v, ",") {
		key, value, ok := strings.Cut(part, "=")
		if !ok && (part == "secure" || part == "insecure") { // the one part that may stand without its key
			key, value, ok = "type", part, true
		}
		if !ok {
			return v
		}
		o[key] = value
		if key == "ha-auto-rebalance" || key == "ha-rebalance-on-start" || strings.HasSuffix(key, "-threshold") ||
			strings.HasSuffix(key, "-margin") || strings.HasSuffix(key, "-duration") {
			o[key] = rest.NumberOf(value)
		}
	}
	return o
}

func (h *Options) optionsSet(ctx context.Context, c *rest.Call) (any, error) {
	for _, k := range foreignOptions() {
		if c.Args.Has(k) {
			return nil, rest.InvalidParam(k, "is not supported in this version; supported options: %s",
				strings.Join(api.OptionKeys(), ", "))
		}
	}
	e, err := rest.ParseEdit(c.Args, api.OptionKeys())
	if err != nil {
		return nil, err
	}
	return nil, h.datacenter.SetOptions(ctx, e)
}
