package guest

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Policy applies the cluster's tag rules to requests that set guest options.
type Policy struct {
	guests     api.Guests
	datacenter api.DatacenterOptions
}

// NewPolicy returns a policy that uses the given dependencies.
func NewPolicy(guests api.Guests, datacenter api.DatacenterOptions) *Policy {
	return &Policy{guests: guests, datacenter: datacenter}
}

// Apply adds the policy to those routes that create or configure a guest.
func (p *Policy) Apply(routes []rest.Route) []rest.Route {
	for i, rt := range routes {
		switch rt.Pattern() {
		case "POST /nodes/{node}/qemu", "POST /nodes/{node}/lxc":
			routes[i] = rest.Before(rt, func(ctx context.Context, c *rest.Call) error {
				return p.mayTag(ctx, c, "", c.Args["tags"])
			})
		case "PUT /nodes/{node}/qemu/{vmid}/config", "POST /nodes/{node}/qemu/{vmid}/config",
			"PUT /nodes/{node}/qemu/{vmid}/unlink", "PUT /nodes/{node}/lxc/{vmid}/config":
			routes[i] = rest.Before(rt, p.checkEdit)
		}
	}
	return routes
}

func (p *Policy) checkEdit(ctx context.Context, c *rest.Call) error {
	if !c.Args.Has("tags") && !slices.Contains(pveconf.SplitList(c.Args["delete"]+","+c.Args["idlist"]), "tags") {
		return nil
	}
	old, err := p.guests.Config(ctx, c.Args.VMID())
	if err != nil {
		return err
	}
	return p.mayTag(ctx, c, old.Values["tags"], c.Args["tags"])
}

// mayTag checks the tags that next adds to old or removes from it.
func (p *Policy) mayTag(ctx context.Context, c *rest.Call, old, next string) error {
	if old == next || c.Caller.Has("/", "Sys.Modify") {
		return nil
	}
	values, _, err := p.datacenter.Options(ctx)
	if err != nil {
		return err
	}
	rules, _ := pveconf.DatacenterOf(values).TagAccess() // invalid rules allow nothing
	var existing []string
	if rules.Mode == "existing" {
		existing = render.VisibleTags(c, p.datacenter.GuestTags())
	}
	before, after := pveconf.SplitList(strings.ToLower(old)), pveconf.SplitList(strings.ToLower(next))
	all := slices.Concat(before, after)
	slices.Sort(before)
	slices.Sort(after)
	for _, tag := range all {
		_, had := slices.BinarySearch(before, tag)
		_, has := slices.BinarySearch(after, tag)
		if had != has && !rules.Allows(tag, existing) {
			return model.Errorf(model.ErrForbidden, "Permission check failed (/, Sys.Modify for modifying tag '%s')",
				tag)
		}
	}
	return nil
}
