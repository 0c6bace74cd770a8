package state

import (
	"context"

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
	kv, err := ReadGuestFile(ctx, f.Store, f.Node, id)
	if err == nil && kv.ModRevision == 0 {
		return nil, NoGuest(id)
	}
	if err != nil {
		return nil, WriteError("look up guest "+id.String(), err)
	}
	return pveconf.ParseAt(kv.Key, kv.Value)
}

// Edit implements disks.Files. It waits a while for quorum, because a failure here would roll back the operation's
// earlier work.
func (f GuestEditor) Edit(ctx context.Context, id model.VMID, what string, change func(*pveconf.Guest) error) error {
	return RetryNoQuorum(ctx, QuorumTimeout, func() error {
		return EditGuestFile(ctx, f.Store, what+" of guest "+id.String(), f.Node, id, change)
	})
}

// Create implements disks.Files.
func (f GuestEditor) Create(ctx context.Context, id, like model.VMID, conf *pveconf.Guest, pool string) error {
	_, err := NewGuest{
		Node: f.Node, ID: id, Kind: conf.Kind(), File: conf.Bytes(), Pool: pool, firewallFrom: like,
	}.Commit(ctx, f.Store)
	return err
}

// Remove implements disks.Files.
func (f GuestEditor) Remove(ctx context.Context, id model.VMID) error {
	return RetryNoQuorum(ctx, QuorumTimeout, func() error {
		file, err := ReadGuestFile(ctx, f.Store, f.Node, id)
		if err != nil {
			return WriteError("remove guest "+id.String(), err)
		}
		keys := []string{file.Key, model.VMIDPrefix + id.String(), UserCfgKey, GuestFirewallKey(id)}
		return EditKeys(ctx, f.Store, "remove guest "+id.String(), keys, func(old [][]byte) ([][]byte, error) {
			if c, _ := access.Parse(old[2]); c.ForgetGuest(id) {
				return [][]byte{nil, nil, c.Print(), nil}, nil
			}
			return [][]byte{nil, nil, old[2], nil}, nil
		})
	})
}
