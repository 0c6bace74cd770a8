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

// NewGuest is a guest that is about to be created.
type NewGuest struct {
	Node string // the future owner
	ID   model.VMID
	Kind model.GuestKind
	File []byte
	Pool string // "" for none
	// If Traits match those of a [Former] guest with the same ID, whose configuration file was only deleted, the new
	// guest takes over that guest's identity and so its backups. The creator of a guest chooses its traits, so set them
	// only for root.
	Traits pveconf.Traits
	// firewallFrom is the guest whose firewall rules are copied. If it is 0, the guest keeps any rules that were
	// written for its ID beforehand.
	firewallFrom model.VMID
}

// createTimeout is how long the transaction is retried while other changes conflict with it.
const createTimeout = 30 * time.Second

// Commit creates the guest and adds it to its pool in one transaction, so that it never exists without the pool's
// permissions. unknown means that the response was lost and the guest may exist. Errors: model.ErrExists, and
// model.ErrNotFound for a missing pool.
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
			return errors.Is(err, store.ErrNoQuorum), n.wrapError(err)
		}
		// The conflict can also come from the node's record, user.cfg or a firewall file.
		if err := n.checkFree(ctx, st); err != nil {
			return false, err
		}
		if time.Now().After(end) {
			return false, n.wrapError(err)
		}
	}
}

func (n NewGuest) txn(ctx context.Context, st store.Store) (store.Txn, error) {
	node, err := st.Get(ctx, model.NodePrefix+n.Node, store.Linearizable)
	if err != nil {
		return store.Txn{}, n.wrapError(err)
	}
	var record model.Node
	_ = json.Unmarshal(node.Value, &record) // a record that cannot be decoded does not prevent the creation
	if record.Witness {
		return store.Txn{}, n.wrapError(WitnessError(n.Node))
	}
	if record.Leaving {
		return store.Txn{},
			n.wrapError(model.Errorf(model.ErrUnavailable, "%s is leaving the cluster; use another node", n.Node))
	}
	vmidKey, key := model.VMIDPrefix+n.ID.String(), n.Kind.ConfigKey(n.Node, n.ID)
	txn := store.Txn{
		If:   []store.Cond{{Key: vmidKey}, {Key: key}, {Key: model.NodePrefix + n.Node, Revision: node.ModRevision}},
		Then: []store.Op{store.Put(key, n.File)},
	}
	identity, err := n.identity(ctx, st, &txn)
	if err != nil {
		return txn, n.wrapError(err)
	}
	txn.Then = slices.Insert(txn.Then, 0, store.Put(vmidKey, n.Kind.IdentifiedRecord(n.Node, identity)))
	if err := n.withFirewall(ctx, st, &txn); err != nil || n.Pool == "" {
		return txn, err
	}
	users, err := Read(ctx, st, UserCfgKey)
	if err != nil {
		return txn, n.wrapError(err)
	}
	c, _ := access.Parse(users.Value)
	if c.PoolOf(n.ID) == n.Pool { // the ID was added to the pool before the guest existed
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
	if n.firewallFrom == 0 {
		return nil
	}
	from, err := Read(ctx, st, GuestFirewallKey(n.firewallFrom))
	if err != nil {
		return n.wrapError(err)
	}
	old, err := Read(ctx, st, GuestFirewallKey(n.ID))
	if err != nil || from.ModRevision+old.ModRevision == 0 {
		return n.wrapError(err)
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
		return model.Errorf(model.ErrExists, "unable to create %s %s - %[1]s %[2]s already exists: %v",
			n.Kind.Noun(), n.ID, model.OrphanedError(n.ID))
	}
	for _, key := range []string{model.VMIDPrefix + n.ID.String(), n.Kind.ConfigKey(n.Node, n.ID)} {
		kv, err := Read(ctx, st, key)
		if err != nil {
			return n.wrapError(err)
		}
		if kv.ModRevision != 0 {
			return model.Errorf(model.ErrExists, "unable to create %s %s - %[1]s %[2]s already exists",
				n.Kind.Noun(), n.ID)
		}
	}
	return nil
}

func (n NewGuest) wrapError(err error) error { return WriteError("create guest "+n.ID.String(), err) }
