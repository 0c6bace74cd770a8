package qemu

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
)

// spiceOptions start a SPICE server that listens nowhere, and admits no client until it has a password.
const spiceOptions = "port=0"

// argsConfigureSPICE reports whether the args option configures SPICE, in which case Sauh does not.
func (s Spec) argsConfigureSPICE() bool {
	return slices.Contains(s.Extra, "-spice") || slices.Contains(s.Extra, "--spice")
}

// canServeSPICE reports whether the guest asks for SPICE and this node's QEMU can load its module. The result is not
// cached: the module is a separate package, and a guest must still start after that was removed.
func (s Spec) canServeSPICE(ctx context.Context) bool {
	return s.SPICE && !s.argsConfigureSPICE() &&
		exec.CommandContext(ctx, Binary, "-spice", spiceOptions, "-version").Run() == nil
}

// checkSPICE returns why the process serves no SPICE, or nil if it does.
func (s Spec) checkSPICE() error {
	switch {
	case s.ServesSPICE:
		return nil
	case s.argsConfigureSPICE():
		return model.Errorf(model.ErrInvalid, "guest %s configures SPICE in its args option: connect to that server "+
			"directly, or remove -spice from args, and then stop and start the guest", s.VMID)
	case s.SPICE:
		return model.Errorf(model.ErrUnavailable, "QEMU had no SPICE module when guest %s started on its node: run "+
			"`apt install qemu-system-modules-spice` there, and then stop and start the guest", s.VMID)
	}
	return model.Errorf(model.ErrInvalid, "guest %s is running without a SPICE display: unless vga is already qxl or "+
		"virtio, run `sauh vm set %s --set vga=qxl`; then stop and start the guest", s.VMID, s.VMID)
}

// SetSPICEPassword replaces the SPICE password with one that expires after ttl. Connected clients are kept.
func (p *Process) SetSPICEPassword(ctx context.Context, password string, ttl time.Duration) error {
	if err := p.Spec().checkSPICE(); err != nil {
		return err
	}
	set := map[string]string{"protocol": "spice", "password": password, "connected": "keep"}
	if err := p.Execute(ctx, "set_password", set, nil); err != nil {
		return err
	}
	expire := map[string]string{"protocol": "spice", "time": fmt.Sprintf("+%.0f", ttl.Seconds())}
	return p.Execute(ctx, "expire_password", expire, nil)
}

// DialSPICE opens one SPICE channel: a socket pair, of which QEMU gets one end. The caller closes the other.
func (p *Process) DialSPICE(ctx context.Context) (net.Conn, error) {
	if err := p.Spec().checkSPICE(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	monitor, err := p.QMP(ctx)
	if err != nil {
		return nil, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("SPICE display of guest %s: %w", p.vmid, err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "spice"), os.NewFile(uintptr(pair[1]), "spice")
	defer ours.Close()
	defer theirs.Close()
	name := "spice-" + rand.Text() // a viewer opens its channels at the same time
	if err := monitor.ExecuteWith(ctx, theirs, "getfd", map[string]string{"fdname": name}, nil); err != nil {
		return nil, fmt.Errorf("SPICE display of guest %s: %w", p.vmid, p.explain(err))
	}
	client := map[string]any{"protocol": "spice", "fdname": name, "skipauth": false}
	if err := p.Execute(ctx, "add_client", client, nil); err != nil {
		// This fails if QEMU has already taken the descriptor.
		_ = p.Execute(context.WithoutCancel(ctx), "closefd", map[string]string{"fdname": name}, nil)
		return nil, err
	}
	return net.FileConn(ours)
}
