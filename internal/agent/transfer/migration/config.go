package migration

import (
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	hostnetwork "sauh.dev/sauh/internal/host/network"
)

// migrationConfig returns the settings of a migration. In order of precedence, they come from the request, the guest's
// configuration, datacenter.cfg and the defaults. disks is set for a live migration with local disks. tooOld is why the
// guest's QEMU cannot do post-copy, or nil. notice is a line for the task's log if a setting of datacenter.cfg had to
// be replaced, and otherwise "".
func migrationConfig(
	r api.MigrateRequest, guest *pveconf.Guest, dc pveconf.DatacenterMigration, disks bool, tooOld error,
) (c migrate.Config, notice string, err error) {
	c = migrate.Defaults()
	c.Disks = disks
	c.Bandwidth = withGuestLimit(r.Bandwidth().Limit(pveconf.TransferMigration, dc.LimitKiB), guest)
	if c.Bandwidth > 0 && c.Bandwidth < oneChannelBelow {
		c.Stream.Channels = 1
	}
	c.Stream.Secure = !dc.Insecure
	if r.Type != "" {
		c.Stream.Secure = r.Type == "secure"
	}
	c.Stream.Network = dc.Network
	if r.Network != "" {
		c.Stream.Network = r.Network
	}
	c.Stream.MPTCP = dc.Multipath
	if r.Multipath != "" {
		c.Stream.MPTCP = r.Multipath == "1"
	}
	if c.Stream.MPTCP && c.Bandwidth > 0 && c.Bandwidth < unpacedChannelsFrom {
		c.Stream.Channels, c.Stream.Compression = 0, ""
	}
	c.Stream = withChannels(c.Stream, r)
	c, notice, err = withConvergence(c, r, dc, tooOld)
	return withDowntime(c, r, guest), notice, err
}

// withConvergence adds the convergence policy. Post-copy is impossible with an old QEMU, and with local disks, because
// the source could fail with data that the target needs. It is then refused if the request asks for it. If only
// datacenter.cfg does, throttling is used, so that drains and HA can still migrate the guest.
func withConvergence(
	c migrate.Config, r api.MigrateRequest, dc pveconf.DatacenterMigration, tooOld error,
) (_ migrate.Config, notice string, err error) {
	if r.Convergence != "" {
		c.Converge = migrate.Policy(r.Convergence)
	} else if dc.Convergence != "" && r.Channels == 0 && r.Compression == "" { // these options rule out post-copy
		c.Converge = migrate.Policy(dc.Convergence)
	}
	switch {
	case c.Converge != migrate.Postcopy:
		return c, "", nil
	case c.Disks && r.Convergence == "":
		c.Converge = migrate.Throttle
		return c, "convergence: using throttling instead of post-copy (set in datacenter.cfg) because local disks " +
			"are being migrated", nil
	case tooOld != nil && r.Convergence == "":
		c.Converge = migrate.Throttle
		return c, fmt.Sprintf("WARN: convergence: using throttling instead of post-copy (set in datacenter.cfg): %v",
			tooOld), nil
	case tooOld != nil:
		return c, "", model.Invalidf("convergence", "%v; choose throttle or none", tooOld)
	case c.Disks:
		return c, "", model.Invalidf("convergence",
			"post-copy is not supported when migrating local disks; choose throttle or none")
	case r.Channels != 0 || r.Compression == "zstd":
		return c, "", model.Invalidf("convergence", "post-copy uses one connection and no compression; "+
			"omit channels and compression, or choose another convergence mode")
	}
	c.Stream.Postcopy, c.Stream.Channels, c.Stream.Compression = true, 0, ""
	return c, "", nil
}

// withChannels sets the multifd channels and their compression. They offset the cost of encryption, so an unencrypted
// stream has none unless they are requested: without them it was as fast as bare QEMU, and with them a fifth slower.
func withChannels(s migrate.Stream, r api.MigrateRequest) migrate.Stream {
	channels := max(s.Channels, 1)
	if !s.Secure {
		s.Channels, s.Compression = 0, ""
	}
	switch r.Compression {
	case "zstd":
		s.Channels, s.Compression = channels, r.Compression
	case "none":
		s.Compression = ""
	}
	if r.Channels != 0 {
		s.Channels = r.Channels
	}
	return s
}

// withGuestLimit lowers a limit in bytes per second to the guest's migrate_speed, which no request overrides.
func withGuestLimit(limit int64, guest *pveconf.Guest) int64 {
	text, _ := guest.Get("migrate_speed")
	speed, _ := strconv.ParseInt(text, 10, 64) // MB/s; the configuration was validated
	return pveconf.LowerLimit(limit, min(max(speed, 0), 1<<30)<<20)
}

// diskBandwidth returns the limit for the disks that migrate with a guest, in bytes per second; 0 is none.
func (d *Source) diskBandwidth(
	r api.MigrateRequest, guest *pveconf.Guest, migrating []qemumigrate.Disk,
) (int64, error) {
	if len(migrating) == 0 {
		return 0, nil
	}
	var names []string
	for _, x := range migrating {
		from, _ := state.VolumeStorage(x.Volume)
		names = append(names, from, x.Storage)
	}
	limit, err := d.Storages.Bandwidth(pveconf.TransferMigration, r.Bandwidth(), names...)
	return withGuestLimit(limit, guest), err
}

// oneChannelBelow is the bandwidth limit below which one channel is the default. The limit is divided among the
// channels, and the slower a channel is, the longer it can delay the switchover.
const oneChannelBelow = 1 << 20

// unpacedChannelsFrom is the lowest bandwidth limit at which multipath TCP has channels by default. The kernel cannot
// pace it, and QEMU lets each channel exceed the limit by up to 5 MiB/s.
const unpacedChannelsFrom = 64 << 20

// compressUpTo is the highest speed, in bytes per second, at which memory is compressed by default: 2.5 Gbit/s. A core
// compresses about as much, so on a faster network two channels gain little, and lose time on incompressible memory.
const compressUpTo = 2_500_000_000 / 8

// isSlow reports whether a bandwidth limit, or this node's link to the migration network, is at most compressUpTo. A
// link of unknown speed, such as a virtual NIC, counts as fast.
func (d *Source) isSlow(c migrate.Config) bool {
	own, _ := d.Roster.Host(d.Node) // without an address, the speed is unknown
	address := own.Cluster
	if c.Stream.Network != "" {
		address, _ = addressIn(d.Node, c.Stream.Network)
	}
	limit := pveconf.LowerLimit(c.Bandwidth, d.Queue.shareMiB()<<20)
	if addr, err := netip.ParseAddr(address); err == nil {
		limit = pveconf.LowerLimit(limit, hostnetwork.LinkSpeed(addr))
	}
	return limit > 0 && limit <= compressUpTo
}

// switchoverFactor is the minimum switchover limit, as a multiple of the requested downtime.
const switchoverFactor = 5

func withDowntime(c migrate.Config, r api.MigrateRequest, guest *pveconf.Guest) migrate.Config {
	pause := r.Downtime
	if text, ok := guest.Get("migrate_downtime"); ok && pause == 0 {
		seconds, _ := strconv.ParseFloat(text, 64)
		pause = time.Duration(min(seconds, time.Hour.Seconds()) * float64(time.Second))
	}
	if pause > 0 {
		c.Downtime = pause
		c.MaxDowntime = max(c.MaxDowntime, pause)
		c.SwitchoverLimit = max(c.SwitchoverLimit, switchoverFactor*pause)
	}
	return c
}

// addressIn returns this node's address in a network, which is given in CIDR form.
func addressIn(node, network string) (string, error) {
	want, err := netip.ParsePrefix(network)
	if err != nil {
		return "", pveconf.ValidateNetwork("migration_network", network)
	}
	all, err := hostnetwork.OwnPrefixes()
	if err != nil {
		return "", err
	}
	for _, p := range all {
		if want.Contains(p.Addr()) {
			return p.Addr().String(), nil
		}
	}
	return "", model.Errorf(model.ErrUnavailable, "node %s has no address in the migration network %s", node, network)
}
