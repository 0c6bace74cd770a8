package ceph_test

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/testutil"
)

// See "Deferred writes" in DESIGN.md for the steps that lead to the damage.
func TestOSDKeepsNewDataInBlocksDiscardedBeforePowerLoss(t *testing.T) {
	for name, size := range map[string]int{"whole blocks": 16 << 10, "sectors": 512} {
		t.Run(name, func(t *testing.T) {
			var single cephtest.Lazy
			defer single.Stop()
			r := single.Get(t)
			node := r.Nodes[0]
			daemons := r.Daemons(node)
			osd := daemons[len(daemons)-1]
			guest := func(commands ...string) {
				t.Helper()
				args := []string{"-f", "raw", "-t", "none", "-d", "unmap", "rbd:rbd/disk:conf=" + node.Conf()}
				for _, c := range commands {
					args = append(args, "-c", c)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				if out, err := exec.CommandContext(ctx, "qemu-io", args...).CombinedOutput(); err != nil {
					t.Fatalf("%v: %s", err, out)
				}
			}
			// Ceph's defaults for a hard disk, whatever this machine has.
			command(t, r, "ceph", "config", "set", "osd", "bluestore_debug_enforce_settings", "hdd")
			r.Stop(osd)
			testutil.Must(t, r.Start(osd))

			command(t, r, "rbd", "create", "--size", "64M", "rbd/disk")
			writes := []string{"write -P 1 0 1M"}
			for i := range 16 { // Ceph applies the deferred writes of a placement group once it has more than 32
				writes = append(writes, fmt.Sprintf("write -P 2 %d %d", i*16<<10, size))
			}
			guest(append(writes, "discard 0 4M")...)
			r.Stop(osd)
			testutil.Must(t, r.Start(osd))
			guest("read -P 0 0 4M")

			command(t, r, "ceph", "tell", osd.Name(), "compact")
			command(t, r, "rbd", "bench", "--io-type", "write", "--io-pattern", "rand", "--io-size", "4K",
				"--io-total", "8M",
				"--rbd-cache", "false", "rbd/disk")
			r.Stop(osd)
			// Like a start, the check first replays the deferred writes. It then verifies every checksum.
			check := exec.CommandContext(t.Context(), "ceph-bluestore-tool", "fsck", "--deep", "true",
				"--path", osd.Dir())
			if out, err := check.CombinedOutput(); err != nil {
				t.Errorf("%v: %.2000s", err, out)
			}
		})
	}
}
