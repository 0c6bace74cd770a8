package ceph

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Flag is a cluster-wide OSD flag.
type Flag struct {
	Name        string
	Description string // its effect while it is set
	Set         bool
}

// Flags returns the flags that an administrator can set, sorted by name. None of them is set.
func Flags() []Flag {
	return []Flag{
		{Name: "nobackfill", Description: "Placement groups are not backfilled"},
		{Name: "nodeep-scrub", Description: "Scheduled deep scrubs do not run"},
		{Name: "nodown", Description: "Unresponsive OSDs are not marked down"},
		{Name: "noin", Description: "OSDs that start are not marked in"},
		{Name: "noout", Description: "OSDs that are down are not marked out, so their data is not moved"},
		{Name: "norebalance", Description: "Misplaced data is not moved"},
		{Name: "norecover", Description: "Missing replicas are not restored"},
		{Name: "noscrub", Description: "Scheduled scrubs do not run"},
		{Name: "notieragent", Description: "Cache tiers do not flush or evict"},
		{Name: "noup", Description: "OSDs that start are not marked up"},
		{Name: "pause", Description: "All reads and writes are blocked"},
	}
}

// FlagNames returns the names of [Flags].
func FlagNames() []string {
	var names []string
	for _, f := range Flags() {
		names = append(names, f.Name)
	}
	return names
}

// ParseFlags returns [Flags] with their state in the output of `ceph osd dump --format json`.
func ParseFlags(output []byte) ([]Flag, error) {
	var dump struct{ Flags string }
	if err := json.Unmarshal(output, &dump); err != nil {
		return nil, fmt.Errorf("parse Ceph OSD flags: %w", err)
	}
	set := strings.Split(dump.Flags, ",")
	if slices.Contains(set, "pauserd") || slices.Contains(set, "pausewr") { // `osd set pause` sets these two
		set = append(set, "pause")
	}
	flags := Flags()
	for i := range flags {
		flags[i].Set = slices.Contains(set, flags[i].Name)
	}
	return flags, nil
}
