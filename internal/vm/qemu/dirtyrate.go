package qemu

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/host/wait"
)

// dirtyRateSampleTime is how long QEMU samples guest pages to estimate the dirty rate.
const dirtyRateSampleTime = 250 * time.Millisecond

// DirtyRate measures the rate at which the guest dirties memory, in MiB/s. It does not slow the guest down.
func (p *Process) DirtyRate(ctx context.Context) (int64, error) {
	err := p.Execute(ctx, "calc-dirty-rate",
		map[string]any{"calc-time": dirtyRateSampleTime.Milliseconds(), "calc-time-unit": "millisecond"}, nil)
	if err != nil {
		return 0, err
	}
	for {
		if !wait.Sleep(ctx, dirtyRateSampleTime/4) {
			return 0, ctx.Err()
		}
		var result struct {
			Status string `json:"status"`
			Rate   int64  `json:"dirty-rate"`
		}
		if err := p.Execute(ctx, "query-dirty-rate", nil, &result); err != nil {
			return 0, err
		}
		if result.Status == "measured" {
			return result.Rate, nil
		}
	}
}
