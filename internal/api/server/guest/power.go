package api

import (
	"context"
	"math"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// PowerRequest says how a guest is switched. The zero value is the usual way.
type PowerRequest struct {
	// Timeout is how long the guest has to shut down, or with Stop its QEMU to end by itself; 0 is what its configuration says, or else a minute.
	Timeout time.Duration
	// Force has Shutdown stop the guest when the time is over, or at once if it is paused.
	Force bool
	// Overrule has Stop end the shutdowns of the guest that are under way.
	Overrule bool
	// SkipLock goes past the lock in the guest's configuration.
	SkipLock bool
}

// Power switches guests of this node. Each method returns the id of the task that does it.
type Power interface {
	Start(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Shutdown asks the guest to end, by its agent if it has one, or else by its power button.
	Shutdown(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Stop ends the guest as if its power was cut.
	Stop(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Reboot is a shutdown and a start, so that what was configured meanwhile takes effect.
	Reboot(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Reset presses the reset button: the guest boots anew in the same process.
	Reset(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Suspend holds the guest with all that is in its memory; Resume has it go on.
	Suspend(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	Resume(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
}

func (s *server) powerRoutes() []route {
	const base = "/nodes/{node}/qemu/{vmid}/status"
	timeout, skip := integer("timeout", 0, int64(math.MaxInt64/time.Second)), flag("skiplock")
	routes := []route{onNode("GET "+base, s.index(base))}
	for verb, more := range map[string][]param{
		"start": {timeout, skip}, "stop": {timeout, skip, flag("overrule-shutdown"), flag("keepActive")},
		"shutdown": {timeout, skip, flag("forceStop"), flag("keepActive")}, "reboot": {timeout}, "reset": {skip},
		"suspend": {skip, flag("todisk"), text("statestorage")}, "resume": {skip, flag("nocheck")},
	} {
		routes = append(routes, onNode("POST "+base+"/"+verb, func(ctx context.Context, c *call) (any, error) { return s.switchGuest(ctx, c, verb) }, more...))
	}
	return routes
}

// switchGuest does to a guest what verb says.
func (s *server) switchGuest(ctx context.Context, c *call, verb string) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"keepActive", "nocheck"} {
		if c.args.bool(name) {
			return nil, invalidParam(name, "this version does not have it")
		}
	}
	toDisk := c.args.bool("todisk")
	switch {
	case c.args["statestorage"] != "" && !toDisk:
		return nil, invalidParam("statestorage", "it is for todisk alone")
	case toDisk && c.args.bool("skiplock"):
		return nil, invalidParam("skiplock", "a guest that is locked cannot sleep on a disk: unlock it first")
	case toDisk:
		return s.b.Disks.SuspendToDisk(ctx, id, c.args["statestorage"])
	}
	p := s.b.Power
	do := map[string]func(context.Context, model.VMID, PowerRequest) (string, error){
		"start": p.Start, "stop": p.Stop, "shutdown": p.Shutdown, "reboot": p.Reboot, "reset": p.Reset, "suspend": p.Suspend, "resume": p.Resume,
	}[verb]
	return do(ctx, id, PowerRequest{
		Timeout: time.Duration(c.args.int("timeout", 0)) * time.Second, Force: c.args.bool("forceStop"),
		Overrule: c.args.bool("overrule-shutdown"), SkipLock: c.args.bool("skiplock"),
	})
}
