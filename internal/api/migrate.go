package api

import (
	"net/url"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
)

// MigrateRequest is a person's wish for one migration. What has its zero value is left to the guest's file, to datacenter.cfg, and to
// what is usual.
type MigrateRequest struct {
	Target string
	Online bool
	// Restart allows shutting down a running container and starting it on the target.
	Restart bool
	// ShutdownTimeout is how long the container has to shut down before it is stopped.
	ShutdownTimeout time.Duration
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
	// TargetStorage maps the storages of the local disks (see pveconf.ParseStorageMap); "" keeps the storages' names.
	TargetStorage string
	// Requester may exceed only the configured limits that it may change; nil may exceed all. The server sets it.
	Requester pveconf.Privileges
}

// NoLimit is a BandwidthKiB.
const NoLimit = -1

// Bandwidth returns the request's limit.
func (r MigrateRequest) Bandwidth() pveconf.BandwidthRequest {
	return pveconf.BandwidthRequest{KiB: r.BandwidthKiB, By: r.Requester}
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
	set("restart", "1", r.Restart)
	set("timeout", strconv.Itoa(int(r.ShutdownTimeout/time.Second)), r.ShutdownTimeout != 0)
	set("multipath", r.Multipath, r.Multipath != "")
	set("channels", strconv.Itoa(r.Channels), r.Channels != 0)
	set("bwlimit", strconv.FormatInt(max(r.BandwidthKiB, 0), 10), r.BandwidthKiB != 0)
	set("downtime", strconv.FormatFloat(r.Downtime.Seconds(), 'f', -1, 64), r.Downtime != 0)
	return v
}
