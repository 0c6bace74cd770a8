//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
)

// ownStorage adds the node-local directory storage "own", which is on XFS with reflinks if the host has that.
func (r *testLab) ownStorage() {
	r.t.Helper()
	r.Must("n1", "storage add dir own --path /var/lib/vz")
}

func TestUnusedVolumesMigrateWithTheirGuestOrNotAtAll(t *testing.T) {
	const images = "/var/lib/vz/images/142"
	r := open(t)
	r.ownStorage()
	g := r.Guest(142).On("n1")
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	r.Shell("n1", "mkdir -p "+images+"; cd "+images+
		"; echo kept >vm-142-disk-7.raw; truncate -s 1M vm-142-disk-7.raw; head -c 40M /dev/urandom >vm-142-disk-8.raw")
	r.Must("n1", "vm disk rescan 142")
	r.Must("n1", "vm disk move 142 virtio0 --delete --storage own") // otherwise the unused volumes stay on the source
	sums := "sha256sum " + images + "/vm-142-disk-[78].raw"
	before := r.Shell("n1", sums)
	m := g.Begin("n1", api.MigrateRequest{Target: "n2", Online: true, BandwidthKiB: 2000})
	onTarget := func() string { return r.Shell("n2", "ls -A "+images+" 2>/dev/null || true") }
	r.Eventually("the first volume is copied and the second is in progress", waitTimeout, func() error {
		if all := strings.Fields(onTarget()); len(all) < 2 {
			return fmt.Errorf("n2 has %q", all)
		}
		return nil
	})
	if err := r.API("n1").CancelTask(r.ctx(waitTimeout), m.upid); err != nil {
		t.Error(err)
	}
	r.Eventually("n2 has none of them", waitTimeout, func() error {
		if all := onTarget(); all != "" {
			return fmt.Errorf("it has %q", all)
		}
		return nil
	})
	if after := r.Shell("n1", sums); after != before {
		t.Errorf("n1 has\n%s\nwant\n%s", after, before)
	}
	l.MustProgress(waitTimeout)
	g.MustOnlyBeOn("n1")

	r.Must("n3", "vm migrate 142 --to n2 --online")
	r.checkUnusedVolume("n2")
	g.MustOnlyBeOn("n2")
	if left := r.Shell("n1", "ls "+images+" 2>/dev/null || true"); left != "" {
		t.Errorf("n1 still has %s", left)
	}
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest rebooted")
	}
	l.MustBeIntact()
}

// checkUnusedVolume checks that the unused volume of guest 142 arrived intact on a node.
func (r *testLab) checkUnusedVolume(node string) {
	r.t.Helper()
	conf := r.Must(node, "vm config 142").out
	_, volume, _ := strings.Cut(conf, "unused0: own:")
	volume, _, _ = strings.Cut(volume, "\n")
	if got := r.Shell(node, "head -c 4 /var/lib/vz/images/"+volume); got != "kept" {
		r.t.Errorf("the unused volume on %s has %q; the configuration is\n%s", node, got, conf)
	}
}
