package state

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// NewGuest is a guest that is nobody's yet.
type NewGuest struct {
	Node string // that gets it
	ID   model.VMID
	Kind model.GuestKind
	File []byte
	Pool string // "" for none
	// Traits give the guest the identity of one with these traits and its ID, if only that one's configuration was
	// deleted. Whoever creates a guest chooses its traits, so set them only for root.
	Traits pveconf.Traits
	// like is the guest whose firewall's rules it gets, 0 for none: then it has those that were written for it before.
	like model.VMID
}

// createTimeout is how long the transaction is retried while other changes conflict with it.
const createTimeout = 30 * time.Second

// Commit gives a node its guest, and the pool's users theirs, in one transaction: nobody sees it without the rights that it is to have. unknown says that
// the answer was lost, so that it may be there. Errors: model.ErrExists, model.ErrNotFound for a pool that is not there.
func (n NewGuest) Commit(ctx context.Context, st store.Store) (unknown bool, err error) {
	if err := n.CheckContainer(ctx, st); err != nil {
		return false, err
	}
	for end := time.Now().Add(createTimeout); ; {
		txn, err := n.txn(ctx, st)
		if err != nil {
			return false, err
		}
		_, err = st.Txn(ctx, txn)
		if !errors.Is(err, store.ErrConflict) {
			return errors.Is(err, store.ErrNoQuorum), n.said(err)
		}
		// The conflict can also come from the node's record, user.cfg or a firewall file.
		if err := n.checkFree(ctx, st); err != nil {
			return false, err
		}
		if time.Now().After(end) {
			return false, n.said(err)
		}
	}
}

func (n NewGuest) txn(ctx context.Context, st store.Store) (store.Txn, error) {
	node, err := st.Get(ctx, model.NodePrefix+n.Node, store.Linearizable)
	if err != nil {
		return store.Txn{}, n.said(err)
	}
	var record model.Node
	_ = json.Unmarshal(node.Value, &record) // an unreadable record refuses nothing
	if record.Witness {
		return store.Txn{}, n.said(WitnessError(n.Node))
	}
	if record.Leaving {
		return store.Txn{}, n.said(model.Errorf(model.ErrUnavailable, "%s is leaving the cluster; use another node", n.Node))
	}
	number, key := model.VMIDPrefix+n.ID.String(), n.Kind.ConfigKey(n.Node, n.ID)
	txn := store.Txn{
		If:   []store.Cond{{Key: number}, {Key: key}, {Key: model.NodePrefix + n.Node, Revision: node.ModRevision}},
		Then: []store.Op{store.Put(key, n.File)},
	}
	identity, err := n.identity(ctx, st, &txn)
	if err != nil {
		return txn, n.said(err)
	}
	txn.Then = slices.Insert(txn.Then, 0, store.Put(number, n.Kind.IdentifiedRecord(n.Node, identity)))
	if err := n.withFirewall(ctx, st, &txn); err != nil || n.Pool == "" {
		return txn, err
	}
	users, err := Read(ctx, st, UserCfgKey)
	if err != nil {
		return txn, n.said(err)
	}
	c, _ := access.Parse(users.Value)
	if c.PoolOf(n.ID) == n.Pool { // the number was put there before there was a guest
		return txn, nil
	}
	if err := c.AddToPool(n.Pool, []model.VMID{n.ID}, nil, false); err != nil {
		return txn, err
	}
	txn.If = append(txn.If, store.Cond{Key: users.Key, Revision: users.ModRevision})
	txn.Then = append(txn.Then, store.Put(users.Key, c.Print()))
	return txn, nil
}

func (n NewGuest) withFirewall(ctx context.Context, st store.Store, txn *store.Txn) error {
	if n.like == 0 {
		return nil
	}
	from, err := Read(ctx, st, GuestFirewallKey(n.like))
	if err != nil {
		return n.said(err)
	}
	old, err := Read(ctx, st, GuestFirewallKey(n.ID))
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

// checkFree returns model.ErrExists if the ID is taken.
func (n NewGuest) checkFree(ctx context.Context, st store.Store) error {
	if kv, err := Read(ctx, st, model.OrphanKey(n.ID)); err == nil && kv.ModRevision != 0 {
		return model.Errorf(model.ErrExists, "unable to create %s %s - %[1]s %[2]s already exists: %v", n.Kind.Noun(), n.ID, model.OrphanedError(n.ID))
	}
	for _, key := range []string{model.VMIDPrefix + n.ID.String(), n.Kind.ConfigKey(n.Node, n.ID)} {
		kv, err := Read(ctx, st, key)
		if err != nil {
			return n.said(err)
		}
		if kv.ModRevision != 0 {
			return model.Errorf(model.ErrExists, "unable to create %s %s - %[1]s %[2]s already exists", n.Kind.Noun(), n.ID)
		}
	}
	return nil
}

func (n NewGuest) said(err error) error { return WriteError("create guest "+n.ID.String(), err) }
