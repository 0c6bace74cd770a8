package images

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Request names an image that a guest needs.
type Request struct {
	Name string // such as "debian:13"
	Kind model.GuestKind
	// Storage is where a download is saved. If it is empty or cannot keep such files, the node chooses another.
	Storage string
}

// Catalog is the interface through which other components use this package.
type Catalog interface {
	// Find returns an image, or a model.ErrNotFound that lists the existing names.
	Find(ctx context.Context, name string, kind model.GuestKind) (api.Image, error)
	// Ensure returns the volume ID of a verified copy that this node can read: "nas:import/NAME.qcow2" for
	// import-from, or "nas:vztmpl/NAME.tar.zst" for ostemplate. It contacts the source only if no storage has a copy.
	// Call it in a task: it can take many minutes, and reports its progress through ctx.
	Ensure(ctx context.Context, r Request, logf func(format string, args ...any)) (volid string, err error)
}
