//go:build room

package labtest

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestDisksAreProtectedAndCheckedAfterAnUpgrade(t *testing.T) {
	if !qemubug.GraphHang.Affects(qemubug.Parse(testutil.Value(qemu.QEMUVersion(t.Context()))(t))) {
		t.Skip("needs a QEMU on which disk settings are overridden")
	}
	previous, current := previousRelease(t), testutil.Value(binary("SAUH_BIN", "sauh"))(t)
	r := openPrevious(t, previous)
	moved, leaving, arriving := r.Guest(100), r.Guest(101), r.Guest(102)
	const threaded = "format=qcow2,discard=on,iothread=1,"
	moved.diskOptions, leaving.diskOptions, arriving.diskOptions = "discard=on,", threaded, threaded
	moved.On("n1")
	leaving.On("n1")
	arriving.On("n2")
	r.Must("n1", "vm disk move 100 virtio0 --format qcow2")
	r.upgradeAgent("n1", previous, current)
	r.awaitDoctor("n1", "guest 100: Sauh ignores discards", "[qemu-restart] n1: guest 101: image corruption")

	// A migration applies the overrides, whichever side is upgraded. The disk must be idle while the guest leaves its I/O
	// thread, because the source can lose an interrupt: see qemubug.PauseLosesInterrupt.
	migrate := func(g *guest, from, to string) {
		t.Helper()
		g.Migrate(from, to, true)
		args := string(testutil.Value(os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", g.QEMU().pid)))(t))
		if strings.Contains(args, "iothread") || strings.Contains(args, "unmap") {
			t.Errorf("QEMU of guest %d on %s runs with %q", g.id, to, args)
		}
	}
	migrate(leaving, "n1", "n2")
	migrate(arriving, "n2", "n1")
	r.awaitDoctor("n1", "guests 100 and 102: Sauh ignores discards", "guest 102: Sauh ignores iothread=1")
	writes := arriving.Ledger()
	for _, way := range [][2]string{{"n1", "n2"}, {"n2", "n1"}} {
		migrate(arriving, way[0], way[1])
		writes.MustGoOn(patience)
	}
	writes.MustBeWhole()

	find := r.HowTo("upgrade.md", "Find the operations")
	find.Step("n1", "UPID", regexp.MustCompile(`UPID:\S+:qmmove:\S+`).FindString(find.Step("n1")))
	attach := r.HowTo("upgrade.md", "Check for lost writes")
	attach.Step("n1", "VOLUME", strings.Fields(attach.Step("n1"))[1])
	attach.Step("n1")
	image := strings.TrimSpace(r.Shell("n1", "ls /srv/nas/images/100/*.qcow2"))
	r.HowTo("upgrade.md", "Check a qcow2 image").Run("n1", "/srv/nas/images/100/vm-100-disk-0.qcow2", image)

	if log := r.Shell("n1", "sauh vm start 100 2>&1"); !strings.Contains(log, "virtio0: Sauh ignores discards") {
		t.Errorf("the start does not mention the override:\n%s", log)
	}
}

func TestQCOW2OnQEMUsNFSClientMigratesOnlyToAnUpgradedNode(t *testing.T) {
	previous, current := previousRelease(t), testutil.Value(binary("SAUH_BIN", "sauh"))(t)
	r := openPrevious(t, previous)
	s := newSubject(r, integrityRow{"nfs-qcow2", "vms", "qcow2", 2 * units.GiB, "virtio1", ""})
	r.upgradeAgent("n2", previous, current)
	s.migrateUnder(busyLoad)
	s.under(busyLoad, 0, func() { r.Refused("n2", "vm migrate 100 --online --to n1", "would lose writes", "upgrade the node") })
	r.upgradeAgent("n1", previous, current)
	s.migrateUnder(busyLoad)
}
