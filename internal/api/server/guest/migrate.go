package api

import (
	"context"
	"math"
	"net/url"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// MigrateRequest is a person's wish for one migration. What has its zero value is left to the guest's file, to datacenter.cfg, and to
// what is usual.
type MigrateRequest struct {
	Target string
	Online bool
	// BandwidthKiB is the most that the copy may take a second; NoLimit ends a limit that is configured.
	BandwidthKiB int64
	// Type is secure or insecure, Network a network in CIDR form.
	Type, Network string
	// Downtime is how long the guest may stand still at first.
	Downtime time.Duration
	// Channels is the number of further connections, none in post-copy; Compression what is done to what they carry: zstd or none, "" for what is usual.
	Channels    int
	Compression string
	// Multipath is "1" to use both networks at once, "0" to use one.
	Multipath string
	// Convergence is migrate.Policy: what may be done for a guest that writes faster than it is copied.
	Convergence string
	// TargetStorage gets the disks that only the source's node has; "" keeps the storages' names.
	TargetStorage string
}

// NoLimit is a BandwidthKiB.
const NoLimit = -1

// maxChannels is QEMU's own bound.
const maxChannels = 255

// migrateRoute has the parameters of Proxmox VE, and from downtime on those that are Sauh's own. Three of them change nothing: a guest has no devices of its node,
// which force is about, disks that the target cannot reach come along also without with-local-disks, and the firewall there lets
// connections go on also without with-conntrack-state.
func (s *server) migrateRoute() route {
	return onNode("POST /nodes/{node}/qemu/{vmid}/migrate", s.guestMigrate, required(text("target")), flag("online"),
		count("bwlimit"), flag("force"), text("migration_network"), oneOf("migration_type", "secure", "insecure"),
		text("targetstorage"), flag("with-conntrack-state"), flag("with-local-disks"),
		param{name: "downtime", kind: kindNumber}, integer("channels", 1, maxChannels), oneOf("compression", "none", "zstd"),
		flag("multipath"), oneOf("convergence", "throttle", "postcopy", "none"))
}

func (s *server) guestMigrate(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	r, err := migrateRequest(c.args)
	if err != nil {
		return nil, err
	}
	if r.Target == c.node {
		return nil, invalidParam("target", "target is local node.")
	}
	return s.b.Guests.Migrate(ctx, id, r)
}

func migrateRequest(a args) (MigrateRequest, error) {
	r := MigrateRequest{
		Target: a["target"], Online: a.bool("online"), Type: a["migration_type"], Network: a["migration_network"],
		Channels: int(a.int("channels", 0)), Compression: a["compression"], Convergence: a["convergence"],
	}
	if a.has("multipath") {
		r.Multipath = map[bool]string{true: "1", false: "0"}[a.bool("multipath")]
	}
	if a.has("bwlimit") {
		if r.BandwidthKiB = a.int("bwlimit", 0); r.BandwidthKiB == 0 {
			r.BandwidthKiB = NoLimit
		}
	}
	if r.BandwidthKiB > math.MaxInt64>>10 {
		return r, invalidParam("bwlimit", "is more than any network carries")
	}
	if model.ValidateNodeName(r.Target) != nil {
		return r, invalidParam("target", "invalid format - value does not look like a valid node name")
	}
	if r.Network != "" {
		if err := pveconf.ValidateNetwork("migration_network", r.Network); err != nil {
			return r, err
		}
	}
	if strings.ContainsAny(a["targetstorage"], ":,") {
		return r, invalidParam("targetstorage", "must be the name of one storage, for all disks that come along")
	}
	if a["targetstorage"] != "1" { // which stands for the same names
		r.TargetStorage = a["targetstorage"]
	}
	return r.withDowntime(a)
}

// maxDowntime is more than any connection survives.
const maxDowntime = 60

func (r MigrateRequest) withDowntime(a args) (MigrateRequest, error) {
	if !a.has("downtime") {
		return r, nil
	}
	seconds, err := strconv.ParseFloat(a["downtime"], 64)
	if err != nil || seconds < 0.001 || seconds > maxDowntime {
		return r, invalidParam("downtime", "must be a number of seconds from 0.001 to %d", maxDowntime)
	}
	r.Downtime = time.Duration(seconds * float64(time.Second))
	return r, nil
}

// Values are the parameters that r is made of.
func (r MigrateRequest) Values() url.Values {
	v := url.Values{}
	set := func(name, value string, given bool) {
		if given {
			v.Set(name, value)
		}
	}
	set("target", r.Target, r.Target != "")
	set("targetstorage", r.TargetStorage, r.TargetStorage != "")
	set("migration_type", r.Type, r.Type != "")
	set("migration_network", r.Network, r.Network != "")
	set("compression", r.Compression, r.Compression != "")
	set("convergence", r.Convergence, r.Convergence != "")
	set("online", "1", r.Online)
	set("multipath", r.Multipath, r.Multipath != "")
	set("channels", strconv.Itoa(r.Channels), r.Channels != 0)
	set("bwlimit", strconv.FormatInt(max(r.BandwidthKiB, 0), 10), r.BandwidthKiB != 0)
	set("downtime", strconv.FormatFloat(r.Downtime.Seconds(), 'f', -1, 64), r.Downtime != 0)
	return v
}
