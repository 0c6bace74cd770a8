// Package qemubug is the table of upstream QEMU defects on the paths that Sauh uses, by version. Safe settings,
// sauh doctor and the manual all derive from it. A branch without a confirmed fix counts as affected.
package qemubug

import "slices"

// Defect is one upstream defect.
type Defect struct {
	Trigger string
	Effect  string
	// Since is the first affected version; zero if every supported version before the fix is affected.
	Since Version
	// Fixed lists the releases with the fix in ascending order. A stable release covers the rest of its branch, and
	// an X.Y.0 release covers all later branches too.
	Fixed []Version
	// Commit is the fix in QEMU's repository.
	Commit string
	// Workaround is what Sauh does on an affected version; empty if it can only report the defect.
	Workaround string
}

// Affects reports whether version v has the defect.
func (d *Defect) Affects(v Version) bool {
	if v == (Version{}) {
		return true
	}
	return v.Compare(d.Since) >= 0 && !slices.ContainsFunc(d.Fixed, func(f Version) bool {
		return v.Compare(f) >= 0 && (f.Micro == 0 || f.Major == v.Major && f.Minor == v.Minor)
	})
}
