package console

import (
	"sync"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// maxConsoles bounds the consoles that one user, tokens included, has open on a node. Each holds connections, and that
// of a node also a process.
const maxConsoles = 128

// openCount counts the open consoles of each user. The zero value has none.
type openCount struct {
	mu sync.Mutex
	of map[string]int // guarded by mu
}

func (o *openCount) enter(user string) (leave func(), err error) {
	if owner, _, isToken := access.SplitToken(user); isToken {
		user = owner
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.of[user] >= maxConsoles {
		return nil, model.Errorf(model.ErrBusy, "%s already has %d open consoles on this node; close one first",
			user, maxConsoles)
	}
	if o.of == nil {
		o.of = map[string]int{}
	}
	o.of[user]++
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.of[user]--; o.of[user] == 0 {
			delete(o.of, user)
		}
	}, nil
}
