package hostinfo

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/ct/lxc"
)

// lxcVersion caches the LXC version. It keeps checking while LXC is missing, so that installing it needs no restart of
// the agent.
type lxcVersion struct {
	mu    sync.Mutex
	found string
}

// get returns "" if LXC is not installed or does not run.
func (v *lxcVersion) get() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.found == "" {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // only prevents a hang
		defer cancel()
		v.found = lxc.Version(ctx)
	}
	return v.found
}
