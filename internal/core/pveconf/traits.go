package pveconf

import (
	"slices"
	"strings"
)

// Traits are the generated values, such as the UUID, by which two configurations are recognized as those of one guest.
type Traits []string

// Traits returns a VM's UUID with its creation time, or for a guest without a UUID, the MAC addresses.
func (g *Guest) Traits() (t Traits) {
	if uuid := g.SMBIOS().UUID; uuid != "" {
		meta, _ := g.Get("meta")
		return Traits{strings.ToLower(uuid) + " " + meta}
	}
	for _, nic := range g.Nets() {
		if nic.MAC != "" {
			t = append(t, strings.ToLower(nic.MAC))
		}
	}
	return t
}

// Match reports whether t and other have a value in common.
func (t Traits) Match(other Traits) bool {
	return slices.ContainsFunc(t, func(value string) bool { return slices.Contains(other, value) })
}
