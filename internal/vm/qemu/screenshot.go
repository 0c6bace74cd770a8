package qemu

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp"
)

// maxScreenshot is the maximum size of a screenshot in bytes: 4096 × 4096 incompressible pixels.
const maxScreenshot = 64 << 20

// Screenshot returns the guest's first display as a PNG. QEMU cannot create files, so it writes to an in-memory file.
// Screenshot returns model.ErrInvalid if the guest has no display. Other errors are as for Execute.
func (p *Process) Screenshot(ctx context.Context) ([]byte, error) {
	fd, err := unix.MemfdCreate("screenshot", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create screenshot file: %w", err)
	}
	file := os.NewFile(uintptr(fd), "screenshot")
	defer file.Close()
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return nil, err
	}
	// QEMU takes a descriptor from a set only if its access mode matches, which is write-only here.
	written, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("open screenshot file: %w", err)
	}
	defer written.Close()
	given, err := p.passFile(ctx, written, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = p.removeFDSet(context.WithoutCancel(ctx), given.Set) }()
	args := map[string]any{"filename": fdset(given.Set), "format": "png"}
	err = conn.Execute(ctx, "screendump", args, nil)
	if refusal, ok := errors.AsType[*qmp.Error](err); ok {
		return nil, model.Errorf(model.ErrInvalid,
			"guest %s has no display to capture: run `sauh vm set %s --set vga=std` to add one at the next start (%s)",
			p.vmid, p.vmid, refusal.Desc)
	}
	if err != nil {
		return nil, p.explain(err)
	}
	return io.ReadAll(io.NewSectionReader(file, 0, maxScreenshot))
}
