package qemu

import (
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// requestsPerSecond sends scattered 4 KiB requests through the block nodes of d, 32 at a time.
func requestsPerSecond(b *testing.B, d Disk, flags ...string) float64 {
	b.Helper()
	const requests, step = 30_000, 9833 << 12 // a prime number of blocks, so that no block repeats
	parts := nodes(d)
	top := parts[1].Argument
	top.set("file", parts[0].Argument)
	args := append([]string{
		"bench", "-t", "none", "-d", "32", "-s", "4k", "-c", fmt.Sprint(requests), "-S", fmt.Sprint(step),
	}, flags...)
	out, err := exec.CommandContext(b.Context(), "qemu-img", append(args, "json:"+asJSON(top))...).CombinedOutput()
	took := regexp.MustCompile(`completed in (\S+) seconds`).FindSubmatch(out)
	if err != nil || took == nil {
		b.Fatalf("qemu-img bench: %v: %s", err, out)
	}
	return requests / testutil.Value(strconv.ParseFloat(string(took[1]), 64))(b)
}

// The baseline has Proxmox VE's defaults for these images: io_uring, no page cache and zero detection. No guest takes
// part, so neither side has a virtio device or an I/O thread.
func BenchmarkBlockLayer(b *testing.B) {
	testutil.NeedQEMU(b)
	raw := testutil.Value(os.Create(filepath.Join(b.TempDir(), "disk.raw")))(b)
	defer raw.Close()
	if !IOUringAllowed() || !ProbeDirect(raw.Name()) || !testutil.Privileged() {
		b.Skip("needs io_uring, O_DIRECT and loop devices")
	}
	testutil.Value(io.CopyN(raw, rand.Reader, 256<<20))(b)
	testutil.Must(b, raw.Sync())
	qcow2 := filepath.Join(b.TempDir(), "disk.qcow2")
	testutil.Must(b, exec.CommandContext(b.Context(), "qemu-img", "convert", "-t", "none", "-f", "raw", "-O", "qcow2",
		raw.Name(), qcow2).Run())
	loop := testutil.Value(sys.AttachDirectLoop(raw))(b)
	defer loop.Close()
	for _, c := range []struct {
		name, path string
		shared     bool
	}{
		{"qcow2 file", qcow2, false}, {"block device", loop.Name(), false}, {"shared qcow2 file", qcow2, true},
	} {
		r := oneImage{path: c.path, host: ProbeHost()}
		baseline := r.spec(b, ",aio=io_uring").Disks[0]
		r.features.Shared, r.features.LateWrites = c.shared, c.shared
		own := r.spec(b, "").Disks[0]
		for what, flags := range map[string][]string{"reads": nil, "writes": {"-w", "--pattern=90"}} {
			var owns, baselines []float64
			for range figure.Runs(3) {
				owns = append(owns, requestsPerSecond(b, own, flags...))
				baselines = append(baselines, requestsPerSecond(b, baseline, flags...))
			}
			f := figure.Median("vm disk/"+c.name+"/"+what, owns, "1/s").Against(figure.Median("", baselines, "").Value)
			if own.aio() != baseline.aio() { // otherwise the sides are the same, and their ratio shows the noise
				f = f.AtLeast(1)
			}
			f.Report(b)
		}
	}
}
