package agent

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// newborn is a guest that is nobody's yet.
type newborn struct {
	node string // that gets it
	id   model.VMID
	file []byte
	pool string // "" for none
	// like is the guest whose firewall's rules it gets, 0 for none: then it has those that were written for it before.
	like model.VMID
}

// birthPatience is how long a guest is kept out of its pool by others that are put into one at the same moment.
const birthPatience = 30 * time.Second

// bear gives a node its guest, and the pool's users theirs, in one transaction: nobody sees it without the rights that it is to have. unknown says that
// the answer was lost, so that it may be there. Errors: model.ErrExists, model.ErrNotFound for a pool that is not there.
func (n newborn) bear(ctx context.Context, st store.Store) (unknown bool, err error) {
	for end := time.Now().Add(birthPatience); ; {
		txn, err := n.txn(ctx, st)
		if err != nil {
			return false, err
		}
		_, err = st.Txn(ctx, txn)
		if n.pool != "" && errors.Is(err, store.ErrConflict) && time.Now().Before(end) && n.free(ctx, st) {
			continue // somebody else changed user.cfg
		}
		return errors.Is(err, store.ErrNoQuorum), n.said(err)
	}
}

func (n newborn) txn(ctx context.Context, st store.Store) (store.Txn, error) {
	node, err := st.Get(ctx, model.NodePrefix+n.node, store.Linearizable)
	if err != nil {
		return store.Txn{}, n.said(err)
	}
	number, key := model.VMIDPrefix+n.id.String(), model.GuestConfigKey(n.node, n.id)
	txn := store.Txn{
		If:   []store.Cond{{Key: number}, {Key: key}, {Key: model.NodePrefix + n.node, Revision: node.ModRevision}},
		Then: []store.Op{store.Put(number, []byte(n.node)), store.Put(key, n.file)},
	}
	if err := n.withFirewall(ctx, st, &txn); err != nil || n.pool == "" {
		return txn, err
	}
	users, err := read(ctx, st, bookKeys()[0])
	if err != nil {
		return txn, n.said(err)
	}
	c, _ := access.Parse(users.Value)
	if c.PoolOf(n.id) == n.pool { // the number was put there before there was a guest
		return txn, nil
	}
	if err := c.AddToPool(n.pool, []model.VMID{n.id}, nil, false); err != nil {
		return txn, err
	}
	txn.If = append(txn.If, store.Cond{Key: users.Key, Revision: users.ModRevision})
	txn.Then = append(txn.Then, store.Put(users.Key, c.Print()))
	return txn, nil
}

func (n newborn) withFirewall(ctx context.Context, st store.Store, txn *store.Txn) error {
	if n.like == 0 {
		return nil
	}
	from, err := read(ctx, st, guestFirewallKey(n.like))
	if err != nil {
		return n.said(err)
	}
	old, err := read(ctx, st, guestFirewallKey(n.id))
	if err != nil || from.ModRevision+old.ModRevision == 0 {
		return n.said(err)
	}
	op := store.Put(old.Key, from.Value)
	if from.ModRevision == 0 {
		op = store.Delete(old.Key)
	}
	txn.If, txn.Then = append(txn.If, store.Cond{Key: old.Key, Revision: old.ModRevision}), append(txn.Then, op)
	return nil
}

// free says that the number is still nobody's.
func (n newborn) free(ctx context.Context, st store.Store) bool {
	kv, err := read(ctx, st, model.VMIDPrefix+n.id.String())
	return err == nil && kv.ModRevision == 0
}

func (n newborn) said(err error) error {
	if errors.Is(err, store.ErrConflict) {
		return model.Errorf(model.ErrExists, "unable to create VM %s - VM %s already exists", n.id, n.id)
	}
	return writeError("create guest "+n.id.String(), err)
}
