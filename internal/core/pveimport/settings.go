package pveimport

import (
	"cmp"
	"net/url"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
)

// SettingKind says which cluster-wide file a [Setting] is from.
type SettingKind int

// The kinds of settings, in the order in which to restore them: HA accepts local disks only if they are replicated.
const (
	Pool SettingKind = iota
	Firewall
	Replication
	HA
)

// Setting is a setting of the old cluster that concerns one guest and can be restored after its import.
type Setting struct {
	// Loss is the setting's entry in [Guest.Losses], the list of what the import leaves behind unless it is restored.
	pveconf.Loss
	Kind   SettingKind
	Name   string            // of the pool, the job or the HA resource
	Values map[string]string // the options of the job or the HA resource
	Text   string            // the firewall file
}

// restorable marks the guest's latest loss as one that restoring s avoids.
func (g *Guest) restorable(s Setting) {
	s.Loss = g.Losses[len(g.Losses)-1]
	g.Settings = append(g.Settings, s)
	slices.SortStableFunc(g.Settings, func(a, b Setting) int { return cmp.Compare(a.Kind, b.Kind) })
}

// options returns those of the named options that a section has.
func options(s pveconf.Section, keys ...string) map[string]string {
	out := map[string]string{}
	for _, key := range keys {
		if value, ok := s.Get(key); ok {
			if text, err := url.PathUnescape(value); key == "comment" && err == nil {
				value = text
			}
			out[key] = cmp.Or(value, "1") // a boolean may have no value
		}
	}
	return out
}
