package qemumigrate

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// BeginOffline writes the migration record (model.Intent) for a stopped guest, and returns its revision. While the
// record exists, no node starts or migrates the guest. The transaction that moves the configuration must also delete
// it. The errors are those of Source. After an error the record may exist nevertheless; a node that finds it without a
// running task aborts the migration.
func (d Deps) BeginOffline(ctx context.Context, r Request) (revision int64, err error) {
	_, revision, _, err = d.writeIntent(ctx, r)
	return revision, err
}

// AbortOffline deletes the record that BeginOffline wrote. store.ErrConflict means that the migration was already
// committed or aborted.
func (d Deps) AbortOffline(ctx context.Context, id model.VMID, revision int64) error {
	return d.deleteIntent(ctx, id, revision)
}
