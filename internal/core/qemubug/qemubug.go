// Package qemubug decides on which QEMU versions guests may start. A branch without a confirmed fix counts as affected.
// docs/reference/qemu-versions.md describes the defects.
package qemubug

import "fmt"

// Version is a QEMU release. The zero value is an unknown version, which is not supported.
type Version struct{ Major, Minor, Micro int }

// Parse reads a version such as "10.0.13". Anything else is the unknown version.
func Parse(text string) Version {
	var v Version
	if _, err := fmt.Sscanf(text, "%d.%d.%d", &v.Major, &v.Minor, &v.Micro); err != nil {
		return Version{}
	}
	return v
}

func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro) }

// Known reports whether v is not the zero value.
func (v Version) Known() bool { return v != Version{} }

// Supported reports whether v has QEMU's commits b8bfb1478d and 1d47eb6898. Without them, a discard or a zero write
// during another write to the same cluster can corrupt a qcow2 image.
func (v Version) Supported() bool {
	return v.Major == 10 && v.Minor == 0 && v.Micro >= 11 || v.Major == 11 && v.Minor >= 1 || v.Major > 11
}

// Check says why no new process may run on v, or returns nil.
func (v Version) Check() error {
	switch {
	case v.Supported():
		return nil
	case v.Major > 10 || v.Major == 10 && v.Minor > 0:
		return fmt.Errorf("QEMU %s can corrupt disks, so no guest starts on it: install Debian 13's own QEMU 10.0, "+
			"or QEMU 11.1 or later, and restart the agent", v)
	}
	return fmt.Errorf("QEMU %s can corrupt disks, so no guest starts on it: upgrade the node to Debian 13 with "+
		"QEMU 10.0.11 or later, and reboot it", v)
}

// CrashesWithEncryptedChannels reports whether v can crash when an encrypted migration with several connections fails
// or is cancelled. Commit 82f038d596 fixed that in 10.2.
func (v Version) CrashesWithEncryptedChannels() bool {
	return !v.Known() || v.Major == 10 && v.Minor < 2
}
