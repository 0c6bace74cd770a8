package dir

import (
	"context"
	"os"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/storage"
)

// preallocation is qemu-img's mode for an image of a format. A raw image has no metadata.
func (d *Driver) preallocation(f storage.Format) string {
	if mode := d.cfg.Preallocation; mode != "" && (mode != "metadata" || f == storage.QCOW2) {
		return mode
	}
	return "off"
}

// requiredSpace is the free space that an image requires: thick bytes if the storage preallocates, and thin bytes if
// not.
func (d *Driver) requiredSpace(thick, thin int64) int64 {
	if mode := d.preallocation(storage.Raw); mode != "off" {
		return thick
	}
	return thin
}

func (d *Driver) resizeImage(ctx context.Context, path string, f storage.Format, size int64) error {
	mode := d.preallocation(f)
	if f == storage.QCOW2 && mode != "off" {
		if h, _ := headerOf(path); h.Backing != "" { // a linked clone is never preallocated
			mode = "off"
		}
	}
	return d.qemuImg(ctx, ImgArgs("resize", f, path, size, "--preallocation="+mode)...)
}

// reportGrowth reports a file's allocated bytes as progress until stop is called, because qemu-img preallocates
// silently.
func reportGrowth(ctx context.Context, path string, size int64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			if info, err := os.Stat(path); err == nil {
				if st, ok := info.Sys().(*syscall.Stat_t); ok {
					storage.Progress(ctx, min(st.Blocks*512, size), size)
				}
			}
		}
	}()
	return func() { cancel(); <-ended }
}
