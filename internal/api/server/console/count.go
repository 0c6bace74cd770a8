package console

import (
	"sync"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// maxConsoles bounds the consoles that one user, tokens included, has open on a node. Each holds connections, and a
// node's console also a process.
const maxConsoles = 128

// openCount counts the open consoles of each user. The zero value has none.
type openCount struct {
	mu     sync.Mutex
	byUser map[string]int // guarded by mu
}

func (o *openCount) acquire(user string) (release func(), err error) {
	if owner, _, isToken := access.SplitToken(user); isToken {
		user = owner
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byUser[user] >= maxConsoles {
		return nil, model.Errorf(model.ErrBusy, "%s already has %d open consoles on this node; close one first",
			user, maxConsoles)
	}
	if o.byUser == nil {
		o.byUser = map[string]int{}
	}
	o.byUser[user]++
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.byUser[user]--; o.byUser[user] == 0 {
			delete(o.byUser, user)
		}
	}, nil
}
