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
	moved, threaded := r.Guest(100), r.Guest(101)
	moved.diskOptions, threaded.diskOptions = "discard=on,", "format=qcow2,discard=on,iothread=1,"
	moved.On("n1")
	writes := threaded.On("n1").Ledger()
	r.Must("n1", "vm disk move 100 virtio0 --format qcow2")
	r.upgradeAgent("n1", previous, current)
	r.awaitDoctor("n1", "guest 100: Sauh ignores discards", "[qemu-restart] n1: guest 101: image corruption")

	// The earlier release on n2 gets the configured settings, and this one overrides them.
	for _, way := range [][2]string{{"n1", "n2"}, {"n2", "n1"}, {"n1", "n2"}, {"n2", "n1"}} {
		threaded.Migrate(way[0], way[1], true)
		writes.MustGoOn(patience)
		args := string(testutil.Value(os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", threaded.QEMU().pid)))(t))
		if old := way[1] == "n2"; strings.Contains(args, "iothread") != old || strings.Contains(args, "unmap") != old {
			t.Errorf("QEMU on %s runs with %q", way[1], args)
		}
	}
	writes.MustBeWhole()
	r.awaitDoctor("n1", "guests 100 and 101: Sauh ignores discards", "guest 101: Sauh ignores iothread=1")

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
