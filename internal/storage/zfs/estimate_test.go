package zfs

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/units"
)

func TestAnEstimateIsCloseToTheSizeOfItsStream(t *testing.T) {
	if os.Getenv(machineEnv) == "" {
		t.Skip("needs OpenZFS: run make test-full AREA=openzfs")
	}
	d, ctx := driver(t, Config{Name: "store", Pool: newDataset(t)}), t.Context()
	newDisk(t, d)
	// A block of one repeated byte fits into its block pointer, and then counts as neither written nor referenced.
	data, file := make([]byte, 8*units.MiB), filepath.Join(t.TempDir(), "random")
	_, err := rand.NewChaCha8([32]byte{}).Read(data)
	for block := range slices.Chunk(data, 4096) { // so that the stream is larger than the compressed disk
		clear(block[1024:])
	}
	must(t, err, os.WriteFile(file, data, 0o600))
	must(t, qemuIO(t, d, disk, "write -s "+file+" 0 8M"), d.Snapshot(ctx, disk, "one"))
	must(t, qemuIO(t, d, disk, "write -s "+file+" 4M 2M"), d.Snapshot(ctx, disk, "two"))

	for _, from := range []string{"", "one"} {
		var stream bytes.Buffer
		must(t, d.SendSince(ctx, disk, from, "two", &stream))
		estimate, size := d.Estimate(ctx, disk, from, "two"), int64(stream.Len())
		t.Logf("since %q: estimated %d bytes, sent %d", from, estimate, size)
		if estimate < size*9/10 || estimate > size*11/10 {
			t.Errorf("the estimate since %q is off by more than 10 %%", from)
		}
	}
}
