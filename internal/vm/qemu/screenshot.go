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

// maxPicture bounds a picture, in bytes: 4096 × 4096 points that do not compress.
const maxPicture = 64 << 20

// Screenshot is what the guest's first display shows, as a PNG. QEMU writes it to a file that only this call has, because it may open none
// itself. model.ErrInvalid: the guest has no display. Other errors as Execute.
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
	// QEMU takes a descriptor from a set only if it was opened as QEMU would open the file, which is to write alone.
	written, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("open screenshot file: %w", err)
	}
	defer written.Close()
	given, err := p.send(ctx, written, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = p.forget(context.WithoutCancel(ctx), given.Set) }()
	args := map[string]any{"filename": fdset(given.Set), "format": "png"}
	err = conn.Execute(ctx, "screendump", args, nil)
	var refusal *qmp.Error
	if errors.As(err, &refusal) {
		return nil, model.Errorf(model.ErrInvalid, "guest %s has no display to capture: run `sauh vm set %s --set vga=std` to add one at the next start (%s)",
			p.vmid, p.vmid, refusal.Desc)
	}
	if err != nil {
		return nil, p.explain(err)
	}
	return io.ReadAll(io.NewSectionReader(file, 0, maxPicture))
}
