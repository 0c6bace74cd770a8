package pveconf

import (
	"net/netip"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
)

// DatacenterMigration holds the live migration settings of datacenter.cfg: migration, convergence, multipath and
// bwlimit. The zero value corresponds to an empty file.
type DatacenterMigration struct {
	// Insecure disables the encryption of the memory stream.
	Insecure bool
	// Network is the migration network in CIDR notation, or "".
	Network string
	// LimitKiB is the bandwidth limit in KiB/s, or 0 for none.
	LimitKiB int64
	// Convergence is the strategy for a guest that dirties memory faster than it is copied, or "" if unset. Proxmox VE
	// has no such key.
	Convergence string
	// Multipath sends the memory over both networks at once. Proxmox VE has no such key.
	Multipath bool
}

func migrationKeys() []string { return []string{"type", "network"} }

func limitKeys() []string { return []string{"clone", "default", "migration", "move", "restore"} }

// Migration parses the migration settings. Errors are *model.InvalidError with the line number.
func (d Datacenter) Migration() (DatacenterMigration, error) {
	var out DatacenterMigration
	deprecated, _, _ := d.Get("migration_unsecure")
	out.Insecure, _ = parseBool("", deprecated) // the type in "migration" overrides it
	err := d.props("migration", migrationKeys(), func(key, value string) error {
		if key == "network" {
			out.Network = value
			return ValidateNetwork("migration", value)
		}
		out.Insecure = value == "insecure"
		return settingOf("migration", key, value, "secure", "insecure")
	})
	if err != nil {
		return DatacenterMigration{}, err
	}
	err = d.props("convergence", []string{"type"}, func(key, value string) error {
		out.Convergence = value
		return settingOf("convergence", key, value, "throttle", "postcopy", "none")
	})
	if err != nil {
		return DatacenterMigration{}, err
	}
	if text, line, ok := d.Get("multipath"); ok {
		if out.Multipath, err = parseBool("multipath", text); err != nil {
			return DatacenterMigration{}, atLine(err, "multipath", line)
		}
	}
	limits := map[string]int64{}
	err = d.props("bwlimit", limitKeys(), func(key, value string) (err error) {
		limits[key], err = strconv.ParseInt(value, 10, 64)
		if err != nil || limits[key] < 0 {
			return model.Invalidf("bwlimit", "invalid rate %s=%s; use a number in KiB/s, or 0 for no limit", key, value)
		}
		return nil
	})
	out.LimitKiB = limits["default"]
	if v, ok := limits["migration"]; ok {
		out.LimitKiB = v
	}
	return out, err
}

// ValidateNetwork returns an error if cidr is not in CIDR notation.
func ValidateNetwork(param, cidr string) error {
	if _, err := netip.ParsePrefix(cidr); err != nil {
		return model.Invalidf(param, "invalid network %q; use CIDR notation, such as 10.10.2.0/24", cidr)
	}
	return nil
}
