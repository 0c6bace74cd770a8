package state

import (
	"crypto/rand"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/pveconf"
)

// DatacenterIn returns datacenter.cfg or, if it cannot be parsed, its last valid content.
func DatacenterIn(s storecache.Snapshot) pveconf.Datacenter {
	rec, _ := Effective(s, DatacenterKey, pveconf.ParseDatacenter) // without valid content, the defaults apply
	return rec.Value
}

// RandomMAC returns a random MAC address with the cluster's prefix.
func RandomMAC(d pveconf.Datacenter) string {
	var b [6]byte
	_, _ = rand.Read(b[:]) // crypto/rand never fails on Linux
	prefix := d.MACPrefix()
	return prefix + strings.ReplaceAll(fmt.Sprintf("% X", b[:]), " ", ":")[len(prefix):]
}

// ClusterAddressIn returns the cluster address. It is the zero value if there is none, or if its record is damaged.
func ClusterAddressIn(s storecache.Snapshot) floating.Config {
	c, _ := storecache.Get[floating.Config](s, floating.ConfigKey) // the store cache logs an unreadable record
	return c.Value
}
