package qemu

import (
	"context"
	"slices"
)

// HasBalloon reports whether the VM has a balloon device.
func (s Spec) HasBalloon() bool {
	return slices.ContainsFunc(s.Devices, func(p Part) bool { return p.ID() == "balloon0" })
}

// Balloon returns the guest's current memory size, excluding the balloon, in MiB. Errors are as for Execute.
func (p *Process) Balloon(ctx context.Context) (mib int64, err error) {
	var b struct {
		Actual int64 `json:"actual"`
	}
	err = p.Execute(ctx, "query-balloon", nil, &b)
	return b.Actual >> 20, err
}

// SetBalloon sets the guest's target memory size. The guest may not reach it; Balloon reports the progress. Errors are
// as for Execute.
func (p *Process) SetBalloon(ctx context.Context, mib int64) error {
	return p.Execute(ctx, "balloon", map[string]int64{"value": mib << 20}, nil)
}
