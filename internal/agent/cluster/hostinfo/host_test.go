package hostinfo

import (
	"context"
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestPendingAcceleratorProbeIsShownAndDelaysStarts(t *testing.T) {
	h := New()
	h.SetVersion("10.0.13", nil)
	h.SetUndecided("slow")
	if _, a, err := h.AwaitQEMU(t.Context()); !errors.Is(err, ErrUndecided) || !errors.Is(err, model.ErrUnavailable) ||
		a.Reason != "slow" {
		t.Errorf("got %+v, %v", a, err)
	}
	if info, err := h.Info(); err != nil || info.Accel != "" || info.AccelReason != "slow" {
		t.Errorf("status: %q, %q, %v", info.Accel, info.AccelReason, err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := h.AwaitAccel(ended); !errors.Is(err, ErrUndecided) {
		t.Errorf("a start did not wait: %v", err)
	}
	h.SetProbed(qemu.Accel{Name: qemu.KVM}, qemu.Host{}, nil)
	if _, a, err := h.AwaitQEMU(t.Context()); err != nil || a.Name != qemu.KVM {
		t.Errorf("after detection: %+v, %v", a, err)
	}
}
