package qemubug

import (
	"cmp"
	"fmt"
)

// Version is a QEMU release. The zero value is an unknown version, which every defect affects.
type Version struct{ Major, Minor, Micro int }

// Parse reads a version such as "10.0.2". Anything else is the unknown version.
func Parse(text string) Version {
	var v Version
	if _, err := fmt.Sscanf(text, "%d.%d.%d", &v.Major, &v.Minor, &v.Micro); err != nil {
		return Version{}
	}
	return v
}

func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro) }

// Compare orders versions like [cmp.Compare].
func (v Version) Compare(o Version) int {
	return cmp.Or(cmp.Compare(v.Major, o.Major), cmp.Compare(v.Minor, o.Minor), cmp.Compare(v.Micro, o.Micro))
}

// Known reports whether v is not the zero value.
func (v Version) Known() bool { return v != Version{} }
