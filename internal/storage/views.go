package storage

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// Viewer is a Driver whose volumes the kernel can mount for a container. No QEMU sees the writes to such a volume, so
// backups and migrations read views of it instead. A view is a snapshot that [Snapshotter] and [Replicator] do not
// list. Operations that need an unused volume delete its views.
//
// The caller names a view with up to 80 lowercase letters, digits and '-', and never reuses a name on a storage.
type Viewer interface {
	// Gauge returns the means to measure how much more the volume can be written. It returns errors.ErrUnsupported if
	// the node lacks a program that views need.
	Gauge(ctx context.Context, volid string) (Gauge, error)
	Views(ctx context.Context, volid string) ([]View, error)
	// CreateView captures what has been written to the volume so far. Errors: ErrNoSpace.
	CreateView(ctx context.Context, volid, name string) error
	// AttachView makes a view readable until it is retained or deleted. Call it once.
	AttachView(ctx context.Context, volid, name string) (Attachment, error)
	// ViewChanges lists, in order and without overlaps, where an image may differ between two views. from is older and
	// retained, and to is attached.
	ViewChanges(ctx context.Context, volid, from, to string) ([]Change, error)
	// RetainView keeps only as much of a view as ViewChanges needs. Errors: ErrInUse.
	RetainView(ctx context.Context, volid, name string) error
	// DeleteView is idempotent. Errors: ErrInUse.
	DeleteView(ctx context.Context, volid, name string) error
}

// View is a view of a [Viewer].
type View struct {
	Name     string
	Retained bool
}

// Change is a range of an image, in bytes.
type Change struct {
	Offset, Length int64
	// Zero means that the range now reads as zeroes. It may have done so before, and may be most of a thin volume.
	Zero bool
}

// Gauge describes how to measure the free space below a volume, so that a process without drivers can do it.
type Gauge struct {
	// Dir is on the file system that holds the volume. If it is "", Command prints the free space.
	Dir     string   `json:"dir,omitempty"`
	Command []string `json:"command,omitempty"`
	// Pattern matches the output. Its group "total" less its optional group "used" is the free space, in Unit bytes.
	Pattern string `json:"pattern,omitempty"`
	Unit    int64  `json:"unit,omitempty"`
}

// Free returns the free space in bytes.
func (g Gauge) Free(ctx context.Context) (int64, error) {
	if g.Dir != "" {
		fs, err := sys.StatFS(g.Dir)
		return fs.Available, err
	}
	pattern, err := regexp.Compile(g.Pattern)
	if err != nil {
		return 0, err
	}
	var out strings.Builder
	if err := Run(ctx, nil, &out, g.Command...); err != nil {
		return 0, err
	}
	match := pattern.FindStringSubmatchIndex(out.String())
	if match == nil {
		return 0, fmt.Errorf("%s does not report the free space: %q", g.Command[0], out.String())
	}
	number := func(group string) int64 {
		n, _ := strconv.ParseInt(string(pattern.ExpandString(nil, group, out.String(), match)), 10, 64)
		return n
	}
	return (number("$total") - number("$used")) * g.Unit, nil
}
