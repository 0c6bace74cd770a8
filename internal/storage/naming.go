package storage

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

type nameRecorderKey struct{}

// WithNameRecorder makes drivers under ctx call record with the ID chosen for a new volume, before the volume exists
// under that ID. A caller that stores the ID can thus find the volume after a crash. If another volume takes the name
// first, record is called again with the next one. The ID of a linked clone lacks the prefix of its base.
func WithNameRecorder(ctx context.Context, record func(volid string) error) context.Context {
	return context.WithValue(ctx, nameRecorderKey{}, record)
}

// RecordNewName calls the function set by [WithNameRecorder], if any. A driver calls it with a name that it has just
// found to be free, and must not create the volume if it fails.
func RecordNewName(ctx context.Context, volid string) error {
	if record, ok := ctx.Value(nameRecorderKey{}).(func(string) error); ok {
		return record(volid)
	}
	return nil
}

// ReservedDisks reports whether a new volume of a guest must not be called disk-n, although that name is free here.
type ReservedDisks func(id model.VMID, n int) bool

// Has calls r. If r is nil, no name is reserved.
func (r ReservedDisks) Has(id model.VMID, n int) bool { return r != nil && r(id, n) }
