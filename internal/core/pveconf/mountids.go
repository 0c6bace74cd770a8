package pveconf

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// MountIDs is the option idmap of a mount point. The zero value leaves the container's ID map in effect.
type MountIDs struct {
	// Passthrough makes all IDs on the disk those of the container.
	Passthrough bool      `json:"passthrough,omitempty"`
	Ranges      []DiskIDs `json:"ranges,omitempty"`
}

// DiskIDs maps Count user or group IDs of a container to those on a disk.
type DiskIDs struct {
	Group     bool `json:"group,omitempty"`
	Container int  `json:"container"`
	Disk      int  `json:"disk"`
	Count     int  `json:"count"`
}

var diskIDs = regexp.MustCompile(`^([ug]):(\d{1,10}):(\d{1,10}):(\d{1,10})$`)

func parseMountIDs(value string) (ids MountIDs, ok bool) {
	if value == "" || value == "passthrough" {
		return MountIDs{Passthrough: value != ""}, true
	}
	for part := range strings.SplitSeq(value, ";") {
		m := diskIDs.FindStringSubmatch(part)
		if m == nil {
			return MountIDs{}, false
		}
		r := DiskIDs{Group: m[1] == "g"}
		for i, to := range []*int{&r.Container, &r.Disk, &r.Count} {
			*to, _ = strconv.Atoi(m[2+i]) // it has at most ten digits
		}
		if r.Count == 0 || max(r.Container, r.Disk)+r.Count > math.MaxUint32 ||
			slices.ContainsFunc(ids.Ranges, r.overlaps) {
			return MountIDs{}, false
		}
		ids.Ranges = append(ids.Ranges, r)
	}
	return ids, true
}

func (r DiskIDs) overlaps(o DiskIDs) bool {
	return r.Group == o.Group && (r.Container < o.Container+o.Count && o.Container < r.Container+r.Count ||
		r.Disk < o.Disk+o.Count && o.Disk < r.Disk+r.Count)
}
