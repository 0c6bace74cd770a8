package qemu

import (
	"context"
	"slices"
)

// HasBalloon reports whether the machine has the device through which a guest gives memory back.
func (s Spec) HasBalloon() bool {
	return slices.ContainsFunc(s.Devices, func(p Part) bool { return p.ID() == "balloon0" })
}

// Balloon is how much of its memory the guest has not given back, in MiB. Errors as Execute.
func (p *Process) Balloon(ctx context.Context) (mib int64, err error) {
	var b struct {
		Actual int64 `json:"actual"`
	}
	err = p.Execute(ctx, "query-balloon", nil, &b)
	return b.Actual >> 20, err
}

// SetBalloon asks the guest to have so many MiB. It does what it can, and Balloon tells how far it is. Errors as Execute.
func (p *Process) SetBalloon(ctx context.Context, mib int64) error {
	return p.Execute(ctx, "balloon", map[string]int64{"value": mib << 20}, nil)
}
