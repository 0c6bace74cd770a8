package qemumigrate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// errExited means that the target's QEMU has exited, so only the source has the guest's memory.
var errExited = errors.New("QEMU has exited")

// errFenced means that this node's epoch, a counter that rises each time it is fenced, is no longer the one in the
// migration record.
var errFenced = errors.New("this node was fenced during the migration")

// committer sends the commit: the transaction that makes this node the guest's owner and deletes the migration record
// (model.Intent). It reads the compared keys in advance, so that only the transaction itself adds to the downtime.
type committer struct {
	TargetDeps
	id         model.VMID
	local      LocalState
	guarded    bool // the process is registered with the guard
	qemuExited <-chan struct{}

	intent                      model.Intent
	intentKV, conf, protectedKV store.KV
}

// load reads the keys that the commit compares. It returns store.ErrConflict if the migration record is gone. After an
// error, the previous values remain, so a commit still fails if one of the keys has changed.
func (c *committer) load(ctx context.Context) error {
	intent, kv, err := getJSON[model.Intent](ctx, c.Deps, intentKey(c.id), store.Linearizable)
	if err != nil {
		return err
	}
	if kv.ModRevision == 0 || kv.ModRevision != c.local.IntentRevision || intent.Task != c.local.Task ||
		intent.Target != c.Node {
		return fmt.Errorf("this task is not migrating guest %s to this node: %w", c.id, store.ErrConflict)
	}
	conf, err := c.Store.Get(ctx, model.GuestConfigKey(intent.Source, c.id), store.Linearizable)
	if err != nil {
		return err
	}
	protect, err := c.get(ctx, model.ProtectedPrefix+c.id.String(), store.Linearizable)
	if err != nil {
		return err
	}
	c.intent, c.intentKV, c.conf, c.protectedKV = intent, kv, conf, protect
	return nil
}

// guard registers the process with the guard (the node's self-fencing daemon) if the guest has a protection record.
// That is the store's record of which node may run an HA-managed guest, and the commit assigns it to this node.
func (c *committer) guard(ctx context.Context) error {
	if c.protectedKV.ModRevision == 0 || c.guarded {
		return nil
	}
	if c.Protect == nil {
		return errors.New("the guest became HA-managed during the migration, but no guard is available to protect it")
	}
	if err := c.Protect(ctx, c.id); err != nil {
		return fmt.Errorf("protect guest %s: %w", c.id, err)
	}
	c.guarded = true
	return nil
}

// attempt reads the keys and makes one attempt to commit. A conflict is not an error, because the caller reads the
// state again.
func (c *committer) attempt(ctx context.Context) error {
	err := c.load(ctx)
	if err == nil {
		err = c.guard(ctx)
	}
	if err == nil {
		err = c.sendCommit(ctx, store.Linearizable)
	}
	if errors.Is(err, store.ErrConflict) {
		return nil
	}
	return err
}

// sendCommit sends the commit. It also compares this node's liveness record, so a node that is fenced between the read
// and the transaction does not become the owner.
func (c *committer) sendCommit(ctx context.Context, consistency store.Read) error {
	if c.intentKV.ModRevision == 0 {
		// Comparing with revision 0 would match a missing record, which is exactly when this node must not take the
		// guest.
		return fmt.Errorf("guest %s has no migration record: %w", c.id, store.ErrConflict)
	}
	if c.Ready != nil {
		if err := c.Ready(ctx, c.id); err != nil {
			return err
		}
	}
	epoch, live, err := c.epoch(ctx, c.Node, consistency)
	if live.ModRevision != 0 && (err != nil || epoch != c.intent.TargetEpoch) {
		return errFenced
	}
	if err != nil {
		return err
	}
	t, err := c.txn(live)
	if err == nil && c.Commit != nil {
		err = c.Commit(ctx, &t, c.id, c.conf, consistency)
	}
	if err != nil {
		return err
	}
	select {
	case <-c.qemuExited:
		return errExited
	default:
	}
	_, err = c.Store.Txn(ctx, t)
	return err
}

func (c *committer) txn(live store.KV) (store.Txn, error) {
	to := model.GuestConfigKey(c.Node, c.id)
	t := store.Txn{
		If: []store.Cond{
			{Key: c.intentKV.Key, Revision: c.intentKV.ModRevision},
			{Key: c.conf.Key, Revision: c.conf.ModRevision},
			{Key: to},
			{Key: c.protectedKV.Key, Revision: c.protectedKV.ModRevision},
			{Key: live.Key, Revision: live.ModRevision},
		},
		Then: []store.Op{store.Delete(c.conf.Key), store.Put(to, c.targetConfig()), store.Delete(c.intentKV.Key)},
	}
	if c.protectedKV.ModRevision == 0 {
		return t, nil
	}
	value, err := json.Marshal(model.Protected{Node: c.Node})
	t.Then = append(t.Then, store.Put(c.protectedKV.Key, value))
	return t, err
}

// commitUntilDecided retries the commit until the outcome is known. It stops trying when qemuExited is closed.
func (c *committer) commitUntilDecided(ctx context.Context, qemuExited <-chan struct{}) migrate.Outcome {
	c.qemuExited = qemuExited
	pause := minBackoff
	for consistency := store.Local; ; consistency = store.Linearizable {
		err := c.sendCommit(ctx, consistency)
		if err == nil {
			return migrate.Mine
		}
		outcome, ferr := c.outcome(ctx, c.id, c.local)
		if ferr == nil && outcome != migrate.Pending {
			return outcome
		}
		c.log(c.id, fmt.Sprintf("cannot take ownership of the guest: %v; retrying", err))
		select {
		case <-qemuExited:
			return migrate.Theirs
		default:
		}
		if errors.Is(err, errFenced) && consistency == store.Linearizable {
			return migrate.Theirs
		}
		if !errors.Is(err, store.ErrConflict) {
			if !wait.Sleep(ctx, pause) {
				return migrate.Pending
			}
			pause = min(2*pause, maxBackoff)
		}
		if err := c.load(ctx); err == nil {
			err = c.guard(ctx)
			if err != nil {
				c.log(c.id, err.Error())
			}
		}
	}
}
