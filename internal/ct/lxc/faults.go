package lxc

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/ct/volumeserver"
)

// Fault is a problem of a volume of a running container.
type Fault struct {
	Mount Mount
	// Held is the storage failure for which the volume server (the process that backs the loop device) keeps retrying
	// the volume's requests, or nil.
	Held *volumeserver.Failure
	// ReadOnly means that the kernel has made the file system read-only after an error, until the next start.
	ReadOnly bool
}

// Faults lists the problems of the volumes. It never waits for the storage.
func (p *Process) Faults() (all []Fault) {
	st := p.current()
	for _, e := range st.Exports {
		f := Fault{Mount: st.Spec.mount(e.Key), Held: st.Spec.serverVolume(e).Failure()}
		f.Mount.Key, f.Mount.Image = e.Key, e.Image // a new mount point is in the Spec only when it is complete
		// Whether the kernel shows "ro" among the mount options depends on its version.
		if e.Errors != nil {
			f.ReadOnly = e.ext4Number("errors_count") > *e.Errors
		} else {
			f.ReadOnly = e.ext4Number("last_error_time") > st.Started.Unix()
		}
		// The loop device of a container that has stopped may belong to another one.
		if f.ReadOnly = f.ReadOnly && !e.ReadOnly && e.attached(); f.ReadOnly || f.Held != nil {
			all = append(all, f)
		}
	}
	return all
}

// ext4Number reads an attribute of the mounted file system. It is 0 if there is none.
func (e export) ext4Number(name string) int64 {
	text, _ := os.ReadFile(filepath.Join("/sys/fs/ext4", filepath.Base(e.Loop), name))
	n, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	return n
}
