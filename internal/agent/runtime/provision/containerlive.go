package provision

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// applyToContainer applies those pending changes among keys that a running container supports, and records that they
// are no longer pending. After a crash in between they are still pending, and the next start applies them again.
func (x *Editor) applyToContainer(ctx context.Context, id model.VMID, keys []string) error {
	conf, err := state.ReadGuest(ctx, x.Store, x.Node, id)
	if err != nil {
		return err
	}
	pendingChanges, err := pending.Keys(conf)
	if err != nil {
		return err
	}
	keys = slices.DeleteFunc(keys, func(key string) bool { return !slices.Contains(pendingChanges, key) })
	if len(keys) == 0 {
		return nil
	}
	applied, err := x.ApplyToContainer(ctx, id, conf, keys)
	if len(applied) == 0 {
		return err
	}
	what := "record the applied changes of guest " + id.String()
	return errors.Join(err, state.EditGuestFile(ctx, x.Store, what, x.Node, id, func(conf *pveconf.Guest) error {
		_, err := pending.Apply(conf, applied...) // none of them frees a volume
		return err
	}))
}
