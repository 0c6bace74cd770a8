package api

import (
	"net/url"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
)

// MigrateRequest holds the options of one migration. Zero values fall back to the guest's configuration, then to
// datacenter.cfg, then to the defaults.
type MigrateRequest struct {
	Target string
	Online bool
	// Restart allows shutting down a running container and starting it on the target.
	Restart bool
	// ShutdownTimeout is how long the container has to shut down before it is stopped.
	ShutdownTimeout time.Duration
	// BandwidthKiB limits the transfer rate, in KiB/s. NoLimit overrides a configured limit.
	BandwidthKiB int64
	// Type is secure or insecure, Network a network in CIDR form.
	Type, Network string
	// Downtime is the initial downtime limit.
	Downtime time.Duration
	// Channels is the number of additional (multifd) connections; post-copy uses none. Compression applies to them:
	// zstd, none, or "" for the default.
	Channels    int
	Compression string
	// Multipath is "1" to use both networks at once, "0" to use one.
	Multipath string
	// Convergence is a migrate.Policy, which selects the measures against a guest that dirties memory faster than it is
	// transferred.
	Convergence string
	// TargetStorage maps the storages of the local disks (see pveconf.ParseStorageMap); "" keeps the storages' names.
	TargetStorage string
	// Requester may exceed only the configured limits that it may change; nil may exceed all. The server sets it.
	Requester pveconf.Privileges
}

// NoLimit is the BandwidthKiB of a migration without a bandwidth limit.
const NoLimit = -1

// Bandwidth returns the request's limit.
func (r MigrateRequest) Bandwidth() pveconf.BandwidthRequest {
	return pveconf.BandwidthRequest{KiB: r.BandwidthKiB, By: r.Requester}
}

// Values encodes r as API parameters.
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
