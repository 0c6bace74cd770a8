package qemumigrate

import (
	"sync"

	"sauh.dev/sauh/internal/core/model"
)

// Claims tracks the guests of this node that are being migrated or recovered, so that at most one of Source, Target and
// Recover handles a guest, and other operations can avoid it. Each agent (the per-node daemon) has one. The zero value
// is ready to use.
type Claims struct {
	mu    sync.Mutex
	taken map[model.VMID]bool
}

// Claim reserves a guest until release is called. It returns model.ErrBusy if the guest is already claimed.
func (c *Claims) Claim(id model.VMID) (release func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.taken[id] {
		return nil, model.Errorf(model.ErrBusy, "guest %s is being migrated; wait for that task to finish", id)
	}
	if c.taken == nil {
		c.taken = map[model.VMID]bool{}
	}
	c.taken[id] = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.taken, id)
	}, nil
}

// Busy reports whether a guest is claimed.
func (c *Claims) Busy(id model.VMID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.taken[id]
}
