package nfs

import (
	"fmt"
	"path"
	"strings"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/storage/mount"
)

// mountEntry is a line of /proc/self/mountinfo.
type mountEntry struct {
	kind, source string
	options      []string // of the file system
}

func (m mountEntry) String() string { return fmt.Sprintf("%s (%s)", m.source, m.kind) }

// is reports whether m is the export, however its path was spelled in the mount command.
func (m mountEntry) is(source string) bool {
	host, export, _ := strings.Cut(m.source, ":/")
	return (m.kind == "nfs4" || m.kind == "nfs") && host+":"+path.Clean("/"+export) == source
}

// address returns the server address that the kernel uses.
func (m mountEntry) address() string {
	for _, o := range m.options {
		if a, ok := strings.CutPrefix(o, "addr="); ok {
			return a
		}
	}
	return ""
}

// mountedOn returns the topmost mount on a path.
func mountedOn(table []*mountinfo.Info, where string) (m mountEntry, found bool) {
	entry := mount.Topmost(table, where)
	if entry == nil {
		return m, false
	}
	return mountEntry{entry.FSType, entry.Source, strings.Split(entry.VFSOptions, ",")}, true
}
