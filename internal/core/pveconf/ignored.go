package pveconf

import (
	"slices"
	"strings"
)

// UnknownKeys lists the keys of s that are not in known, a list separated by spaces.
func (s Section) UnknownKeys(known string) (out []Loss) {
	for _, o := range s.Options {
		if !inList(known, o.Key) {
			out = append(out, Loss{s.Type + " " + s.ID + ": " + o.Key, unknownOption(o.Key, strings.Fields(known))})
		}
	}
	return out
}

// unknownOption is the reason for a key that is not in known. It names one that differs only in case or punctuation.
func unknownOption(key string, known []string) string {
	letters := func(s string) string { return strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(s)) }
	if i := slices.IndexFunc(known, func(k string) bool { return letters(k) == letters(key) }); i >= 0 {
		return "unknown option; did you mean " + known[i] + "?"
	}
	return "unknown option"
}

// IgnoredSectionSettings lists what has no effect in ha/resources.cfg, ha/rules.cfg, ha/groups.cfg or replication.cfg.
func IgnoredSectionSettings(text []byte) (out []Loss) {
	const rule = "resources nodes strict affinity weight domain disable comment order"
	const resource = "state max_restart max_relocate failback auto-rebalance group comment order after reset-on"
	known := map[string]string{
		"vm":                resource,
		"ct":                resource,
		"node-affinity":     rule,
		"resource-affinity": rule,
		"group":             "nodes restricted nofailback comment",
		"local":             "target source schedule rate disable max-loss comment remove_job mode strict",
	}
	f, _ := ParseSections(text) // syntax errors are reported by the file's parser
	for _, s := range f.Sections {
		if keys, ok := known[s.Type]; ok {
			out = append(out, s.UnknownKeys(keys)...)
		} else {
			out = append(out, Loss{s.Type + " " + s.ID, "only virtual machines and containers can be HA resources"})
		}
	}
	return out
}

// Warning returns a sentence that says that the setting has no effect, and why.
func (l Loss) Warning() string {
	return strings.TrimSuffix(l.What+" has no effect: "+l.Why, ": kept, but has no effect")
}
