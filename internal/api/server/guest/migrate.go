package guest

import (
	"cmp"
	"context"
	"errors"
	"math"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// maxChannels is QEMU's limit.
const maxChannels = 255

// migrateRoute has Proxmox VE's parameters, followed by Sauh's own from downtime on. Three have no effect: force
// concerns host devices, which guests do not have; local disks are migrated even without with-local-disks; and the
// target's firewall keeps connections even without with-conntrack-state.
func (h *Lifecycle) migrateRoute() rest.Route {
	return rest.OnNode("POST /nodes/{node}/qemu/{vmid}/migrate", h.guestMigrate, rest.Required(rest.Text("target")),
		rest.Flag("online"),
		rest.Count("bwlimit"), rest.Flag("force"), rest.Text("migration_network"),
		rest.OneOf("migration_type", "secure", "insecure"),
		rest.Text("targetstorage"), rest.Flag("with-conntrack-state"), rest.Flag("with-local-disks"),
		rest.Number("downtime"), rest.Integer("channels", 1, maxChannels), rest.OneOf("compression", "none", "zstd"),
		rest.Flag("multipath"), rest.OneOf("convergence", "throttle", "postcopy", "none"))
}

func (h *Lifecycle) containerMigrateRoute() rest.Route {
	return rest.OnNode("POST /nodes/{node}/lxc/{vmid}/migrate", h.guestMigrate, rest.Required(rest.Text("target")),
		rest.Flag("online"), rest.Flag("restart"), rest.Integer("timeout", 0, int64(math.MaxInt64/time.Second)),
		rest.Text("target-storage"), rest.Count("bwlimit"),
		rest.Text("migration_network"), rest.OneOf("migration_type", "secure", "insecure"))
}

func (h *Lifecycle) guestMigrate(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	r, err := migrateRequest(c)
	if err != nil {
		return nil, err
	}
	limit, err := bandwidthRequest(c)
	if err != nil {
		return nil, err
	}
	r.BandwidthKiB, r.Requester = limit.KiB, limit.By
	if r.Target == c.Node {
		return nil, rest.InvalidParam("target", "target is local node.")
	}
	return h.guests.Migrate(ctx, id, r)
}

// bandwidthRequest reads the parameter bwlimit; 0 requests no limit.
func bandwidthRequest(c *rest.Call) (r pveconf.BandwidthRequest, err error) {
	if !c.Args.Has("bwlimit") {
		return r, nil
	}
	kib, _ := strconv.ParseFloat(c.Args["bwlimit"], 64) // a container's limit may have a fraction
	if kib > math.MaxInt64>>10 {
		return r, rest.InvalidParam("bwlimit", "value is too large")
	}
	r.KiB = cmp.Or(int64(math.Ceil(kib)), api.NoLimit)
	if c.Caller.ID() != "root@pam" {
		r.By = c.Caller
	}
	return r, nil
}

func migrateRequest(c *rest.Call) (api.MigrateRequest, error) {
	a := c.Args
	r := api.MigrateRequest{
		Target: a["target"], Online: a.Bool("online"), Type: a["migration_type"], Network: a["migration_network"],
		Channels: int(a.Int("channels", 0)), Compression: a["compression"], Convergence: a["convergence"],
		Restart: a.Bool("restart"), ShutdownTimeout: time.Duration(a.Int("timeout", 0)) * time.Second,
	}
	if a.Has("multipath") {
		r.Multipath = map[bool]string{true: "1", false: "0"}[a.Bool("multipath")]
	}
	if model.ValidateNodeName(r.Target) != nil {
		return r, rest.InvalidParam("target", "invalid format - value does not look like a valid node name")
	}
	if r.Network != "" {
		if err := pveconf.ValidateNetwork("migration_network", r.Network); err != nil {
			return r, err
		}
	}
	var err error
	if r.TargetStorage, err = targetStorage(c); err != nil {
		return r, err
	}
	return withDowntime(r, a)
}

// targetStorage returns the storage map for the local disks, or "" to keep the storage names.
func targetStorage(c *rest.Call) (string, error) {
	value := c.Args[targetStorageParam(c)]
	if value == "1" {
		return "", nil
	}
	_, err := pveconf.ParseStorageMap(value)
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok && c.Kind == model.CT {
		err = rest.InvalidParam(targetStorageParam(c), "%s", invalid.Msg)
	}
	return value, err
}

func targetStorageParam(c *rest.Call) string {
	if c.Kind == model.CT {
		return "target-storage"
	}
	return "targetstorage"
}

// maxDowntime, in seconds, is longer than any connection survives.
const maxDowntime = 60

func withDowntime(r api.MigrateRequest, a rest.Args) (api.MigrateRequest, error) {
	if !a.Has("downtime") {
		return r, nil
	}
	seconds, err := strconv.ParseFloat(a["downtime"], 64)
	if err != nil || seconds < 0.001 || seconds > maxDowntime {
		return r, rest.InvalidParam("downtime", "must be a number of seconds from 0.001 to %d", maxDowntime)
	}
	r.Downtime = time.Duration(seconds * float64(time.Second))
	return r, nil
}
