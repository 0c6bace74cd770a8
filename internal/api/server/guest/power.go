package guest

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Power serves the power operations of guests.
type Power struct {
	disks      api.GuestDisks
	power      api.Power
	checkOwner rest.OwnerCheck
}

// NewPower returns a handler that uses the given dependencies.
func NewPower(disks api.GuestDisks, power api.Power, checkOwner rest.OwnerCheck) *Power {
	return &Power{disks: disks, power: power, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Power) Routes() []rest.Route {
	const base = "/nodes/{node}/qemu/{vmid}/status"
	timeout, skip := rest.Integer("timeout", 0, int64(math.MaxInt64/time.Second)), rest.Flag("skiplock")
	routes := []rest.Route{rest.OnNode("GET "+base, rest.Index(base))}
	for verb, more := range map[string][]rest.Param{
		"start": {timeout, skip}, "stop": {timeout, skip, rest.Flag("overrule-shutdown"), rest.Flag("keepActive")},
		"shutdown": {timeout, skip, rest.Flag("forceStop"), rest.Flag("keepActive")}, "reboot": {timeout},
		"reset":   {skip},
		"suspend": {skip, rest.Flag("todisk"), rest.Text("statestorage")}, "resume": {skip, rest.Flag("nocheck")},
	} {
		routes = append(routes, rest.OnNode("POST "+base+"/"+verb, h.handler(verb), more...))
	}
	const ct = "/nodes/{node}/lxc/{vmid}/status"
	routes = append(routes, rest.OnNode("GET "+ct, rest.Index(ct)))
	for verb, more := range map[string][]rest.Param{
		"start": {timeout, skip, rest.Flag("debug")}, "stop": {timeout, skip, rest.Flag("overrule-shutdown")},
		"shutdown": {timeout, skip, rest.Flag("forceStop")}, "reboot": {timeout}, "suspend": {skip}, "resume": {skip},
	} {
		routes = append(routes, rest.OnNode("POST "+ct+"/"+verb, h.handler(verb), more...))
	}
	return routes
}

func (h *Power) handler(verb string) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) { return h.powerAction(ctx, c, verb) }
}

// powerAction runs the power operation that verb names.
func (h *Power) powerAction(ctx context.Context, c *rest.Call, verb string) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	if c.Args.Bool("nocheck") { // keepActive needs no handling: volumes always stay active
		return nil, rest.InvalidParam("nocheck", "only Proxmox VE's own migration uses this option; omit it")
	}
	toDisk := c.Args.Bool("todisk")
	switch {
	case c.Args["statestorage"] != "" && !toDisk:
		return nil, rest.InvalidParam("statestorage", "requires todisk")
	case toDisk:
		upid, err := h.disks.SuspendToDisk(ctx, id, c.Args["statestorage"])
		if err != nil && c.Args.Bool("skiplock") && strings.HasPrefix(err.Error(), "VM is locked") {
			err = fmt.Errorf("%w; hibernation would replace that lock, so unlock the guest first", err)
		}
		return upid, err
	}
	p := h.power
	do := map[string]func(context.Context, model.VMID, api.PowerRequest) (string, error){
		"start": p.Start, "stop": p.Stop, "shutdown": p.Shutdown, "reboot": p.Reboot, "reset": p.Reset,
		"suspend": p.Suspend, "resume": p.Resume,
	}[verb]
	return do(ctx, id, api.PowerRequest{
		Timeout: time.Duration(c.Args.Int("timeout", 0)) * time.Second, Force: c.Args.Bool("forceStop"),
		Overrule: c.Args.Bool("overrule-shutdown"), SkipLock: c.Args.Bool("skiplock"), Debug: c.Args.Bool("debug"),
	})
}
