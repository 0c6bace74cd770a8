package state

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// GuestEditor implements disks.Files.
type GuestEditor struct {
	Node  string
	Store store.Store
}

// Read implements disks.Files.
func (f GuestEditor) Read(ctx context.Context, id model.VMID) (*pveconf.Guest, error) {
	kv, err := f.Store.Get(ctx, model.GuestConfigKey(f.Node, id), store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return nil, NoGuest(id)
	}
	if err != nil {
		return nil, WriteError("look up guest "+id.String(), err)
	}
	return pveconf.ParseGuest(kv.Value)
}

// Edit implements disks.Files. It waits for a quorum for a while: much was done before, and would have to go back.
func (f GuestEditor) Edit(ctx context.Context, id model.VMID, what string, change func(*pveconf.Guest) error) error {
	return RetryNoQuorum(ctx, QuorumTimeout, func() error {
		return EditFile(ctx, f.Store, what+" of guest "+id.String(), model.GuestConfigKey(f.Node, id), func(old []byte) ([]byte, error) {
			if len(old) == 0 {
				return nil, NoGuest(id)
			}
			conf, err := pveconf.ParseGuest(old)
			if err == nil {
				err = change(conf)
			}
			if err != nil {
				return nil, err
			}
			return conf.Bytes(), nil
		})
	})
}

// Create implements disks.Files.
func (f GuestEditor) Create(ctx context.Context, id, like model.VMID, conf *pveconf.Guest, pool string) error {
	_, err := NewGuest{Node: f.Node, ID: id, File: conf.Bytes(), Pool: pool, like: like}.Commit(ctx, f.Store)
	return err
}

// Remove implements disks.Files.
func (f GuestEditor) Remove(ctx context.Context, id model.VMID) error {
	keys := []string{model.GuestConfigKey(f.Node, id), model.VMIDPrefix + id.String(), AccessKeys()[0], GuestFirewallKey(id)}
	return RetryNoQuorum(ctx, QuorumTimeout, func() error {
		return EditKeys(ctx, f.Store, "remove guest "+id.String(), keys, func(old [][]byte) ([][]byte, error) {
			if c, _ := access.Parse(old[2]); c.ForgetGuest(id) {
				return [][]byte{nil, nil, c.Print(), nil}, nil
			}
			return [][]byte{nil, nil, old[2], nil}, nil
		})
	})
}
