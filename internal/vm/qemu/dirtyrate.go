package qemu

import (
	"context"
	"time"
)

// dirtyTime is how long QEMU looks at some of a guest's pages to find out how many it writes to.
const dirtyTime = 250 * time.Millisecond

// DirtyRate measures for a moment how much of its memory the guest writes to, in MiB a second. It costs the guest nothing.
func (p *Process) DirtyRate(ctx context.Context) (int64, error) {
	err := p.Execute(ctx, "calc-dirty-rate", map[string]any{"calc-time": dirtyTime.Milliseconds(), "calc-time-unit": "millisecond"}, nil)
	if err != nil {
		return 0, err
	}
	for {
		select {
		case <-time.After(dirtyTime / 4):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
		var is struct {
			Status string `json:"status"`
			Rate   int64  `json:"dirty-rate"`
		}
		if err := p.Execute(ctx, "query-dirty-rate", nil, &is); err != nil {
			return 0, err
		}
		if is.Status == "measured" {
			return is.Rate, nil
		}
	}
}
