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

// moveConfig is how a guest is moved: by what the person says now, else by the guest's file, else by datacenter.cfg, else as usual. disks: it runs and
// takes disks along. old is why the two nodes cannot do post-copy, nil if they can. instead is what the task's log has to say of a wish of datacenter.cfg
// that cannot be, "" if there is none.
func moveConfig(r api.MigrateRequest, guest *pveconf.Guest, dc pveconf.DatacenterMigration, disks bool, old error) (c migrate.Config, instead string, err error) {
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
	c, instead, err = withConvergence(c, r, dc, old)
	return allowPause(c, r, guest), instead, err
}

// withConvergence adds what is done for a guest that writes too fast. Post-copy could lose a source with disks that the target needs, and an old QEMU
// cannot do it: then it is refused if the person asks for it, and the guest gets the usual if only datacenter.cfg does, which must not keep drains and
// HA from moving it.
func withConvergence(c migrate.Config, r api.MigrateRequest, dc pveconf.DatacenterMigration, old error) (_ migrate.Config, instead string, err error) {
	if r.Convergence != "" {
		c.Converge = migrate.Policy(r.Convergence)
	} else if dc.Convergence != "" && r.Channels == 0 && r.Compression == "" { // somebody who asks for these does not mean post-copy
		c.Converge = migrate.Policy(dc.Convergence)
	}
	switch {
	case c.Converge != migrate.Postcopy:
		return c, "", nil
	case c.Disks && r.Convergence == "":
		c.Converge = migrate.Throttle
		return c, "convergence: using throttling instead of post-copy (set in datacenter.cfg) because local disks are being migrated", nil
	case old != nil && r.Convergence == "":
		c.Converge = migrate.Throttle
		return c, fmt.Sprintf("WARN: convergence: using throttling instead of post-copy (set in datacenter.cfg): %v", old), nil
	case old != nil:
		return c, "", model.Invalidf("convergence", "%v; choose throttle or none", old)
	case c.Disks:
		return c, "", model.Invalidf("convergence", "post-copy is not supported when migrating local disks; choose throttle or none")
	case r.Channels != 0 || r.Compression == "zstd":
		return c, "", model.Invalidf("convergence", "post-copy uses one connection and no compression; omit channels and compression, or choose another convergence mode")
	}
	c.Stream.Postcopy, c.Stream.Channels, c.Stream.Compression = true, 0, ""
	return c, "", nil
}

// withChannels adds the connections beside the first and what is done to what they carry. They are there for what encryption costs, so a copy in the clear has none
// unless somebody asks: it was as fast as bare QEMU's without, and a fifth slower with them.
func withChannels(s migrate.Stream, r api.MigrateRequest) migrate.Stream {
	usual := max(s.Channels, 1)
	if !s.Secure {
		s.Channels, s.Compression = 0, ""
	}
	switch r.Compression {
	case "zstd":
		s.Channels, s.Compression = usual, r.Compression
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
	speed, _ := strconv.ParseInt(text, 10, 64) // MB/s; the file was checked
	return pveconf.LowerLimit(limit, min(max(speed, 0), 1<<30)<<20)
}

// diskBandwidth returns the limit for the disks that move with a guest, in bytes per second; 0 is none.
func (d *Source) diskBandwidth(r api.MigrateRequest, guest *pveconf.Guest, along []qemumigrate.Disk) (int64, error) {
	if len(along) == 0 {
		return 0, nil
	}
	var names []string
	for _, x := range along {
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

// pauses is how much longer than a pause that somebody asks for the limits are that go with it.
const pauses = 5

func allowPause(c migrate.Config, r api.MigrateRequest, guest *pveconf.Guest) migrate.Config {
	pause := r.Downtime
	if text, ok := guest.Get("migrate_downtime"); ok && pause == 0 {
		seconds, _ := strconv.ParseFloat(text, 64)
		pause = time.Duration(min(seconds, time.Hour.Seconds()) * float64(time.Second))
	}
	if pause > 0 {
		c.Downtime = pause
		c.MaxDowntime = max(c.MaxDowntime, pause)
		c.SwitchoverLimit = max(c.SwitchoverLimit, pauses*pause)
	}
	return c
}

// addressIn is this node's address in a network in CIDR form.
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
