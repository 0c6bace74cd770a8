package zfs

import (
	"context"
	"io"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

func TestDestroyWithoutOutputOnHealthyPoolDoesNotStall(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
	must(t, err)
	advanced := make(chan struct{}, 1)
	d.run = func(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
		for i := 0; argv[1] == "destroy" && i < 2; i++ { // the first may be from an earlier command
			select {
			case <-advanced:
			case <-time.After(20 * time.Second):
				t.Error("a command that waits in the kernel counts as stalled")
			}
		}
		return storage.Run(ctx, in, out, argv...)
	}
	must(t, d.Delete(storage.WithStallResetHook(t.Context(), func() {
		select {
		case advanced <- struct{}{}:
		default:
		}
	}), v.ID))
}
