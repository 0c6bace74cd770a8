package agent

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// diskFiles implements disks.Files.
type diskFiles struct {
	node string
	st   store.Store
}

// Read implements disks.Files.
func (f diskFiles) Read(ctx context.Context, id model.VMID) (*pveconf.Guest, error) {
	kv, err := f.st.Get(ctx, model.GuestConfigKey(f.node, id), store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return nil, noGuest(id)
	}
	if err != nil {
		return nil, writeError("look up guest "+id.String(), err)
	}
	return pveconf.ParseGuest(kv.Value)
}

// Edit implements disks.Files. It waits for a quorum for a while: much was done before, and would have to go back.
func (f diskFiles) Edit(ctx context.Context, id model.VMID, what string, change func(*pveconf.Guest) error) error {
	return retryNoQuorum(ctx, quorumPatience, func() error {
		return editFile(ctx, f.st, what+" of guest "+id.String(), model.GuestConfigKey(f.node, id), func(old []byte) ([]byte, error) {
			if len(old) == 0 {
				return nil, noGuest(id)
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
func (f diskFiles) Create(ctx context.Context, id, like model.VMID, conf *pveconf.Guest, pool string) error {
	_, err := newborn{node: f.node, id: id, file: conf.Bytes(), pool: pool, like: like}.bear(ctx, f.st)
	return err
}

// Remove implements disks.Files.
func (f diskFiles) Remove(ctx context.Context, id model.VMID) error {
	keys := []string{model.GuestConfigKey(f.node, id), model.VMIDPrefix + id.String(), bookKeys()[0], guestFirewallKey(id)}
	return retryNoQuorum(ctx, quorumPatience, func() error {
		return editKeys(ctx, f.st, "remove guest "+id.String(), keys, func(old [][]byte) ([][]byte, error) {
			if c, _ := access.Parse(old[2]); c.ForgetGuest(id) {
				return [][]byte{nil, nil, c.Print(), nil}, nil
			}
			return [][]byte{nil, nil, old[2], nil}, nil
		})
	})
}
