//go:build room

package labtest

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// Under the previous release, VM 100 gets its disk below a share that n1 has not mounted, and container 200 uses an
// address that is not its lease. The current release allows neither, but must not disturb these guests.
func TestAnUpgradeDisturbsNoGuestThatTheNewDefaultsWouldRefuse(t *testing.T) {
	previous, current := previousRelease(t), testutil.Value(binary("SAUH_BIN", "sauh"))(t)
	r := openPrevious(t, previous)
	for _, n := range r.names {
		r.Shell(n, "mkdir -p /srv/nas/export /mnt/share")
		if n != "n1" {
			r.Shell(n, "mount --bind /srv/nas/export /mnt/share")
		}
	}
	r.Must("n2", "storage add dir share --path /mnt/share --shared --content images")
	vm := r.Guest(100).On("n1")
	r.Must("n1", "vm disk move 100 virtio0 --storage share --delete")
	boot, writes := vm.Protected().MustAnswer(patience).BootID, vm.Ledger()

	r.Must("n1", "net create office --subnet 10.50.0.0/24")
	nic := map[string]string{"net0": "name=eth0,bridge=office,ip=dhcp"}
	router, neighbor := r.ProbeContainer(200, "n2", nic), r.ProbeContainer(201, "n2", nic)
	const addAddress = "ip -4 address show eth0 | grep 10.50.0. && ip address add 10.50.0.250/24 dev eth0"
	const reach = "ping -c 1 -W 2 10.50.0.250"
	runs := func(ct *probeContainer, script string) {
		t.Helper()
		r.Eventually(script, patience, func() error { _, err := ct.TrySh(script); return err })
	}
	runs(router, addAddress)
	runs(neighbor, reach)

	for _, n := range r.names {
		r.upgradeAgent(n, previous, current)
		r.AllWell()
	}
	r.Eventually("n1 refuses new files on the share", patience, func() error {
		if list := r.Sauh("n1", "storage list"); !strings.Contains(list.out, "a mount would hide") {
			return fmt.Errorf("got %s", list)
		}
		return nil
	})
	r.Refused("n1", "vm create 101 --virtio0 share:0.01", "sauh vm disk move")
	if check := r.Sauh("n1", "ha check"); !strings.Contains(check.out, "unprotected") {
		t.Errorf("HA promises to recover a disk that only n1 has: %s", check)
	}
	runs(neighbor, reach)

	r.Must("n1", "vm disk move 100 virtio0 --storage nas --delete")
	r.Shell("n1", "mount --bind /srv/nas/export /mnt/share")
	r.Must("n1", "vm disk move 100 virtio0 --storage share --delete")
	r.Shell("n3", "ls /mnt/share/images/100/vm-100-*")
	r.Eventually("HA protects the guest again", patience, func() error {
		if check := r.Sauh("n1", "ha check"); strings.Contains(check.out, "unprotected") || !strings.Contains(check.out, "protected") {
			return fmt.Errorf("got %s", check)
		}
		return nil
	})
	writes.MustGoOn(patience)
	writes.MustBeWhole()
	if vm.MustAnswer(patience).BootID != boot {
		t.Error("the VM was restarted")
	}

	router.Power("reboot")
	runs(router, addAddress)
	runs(neighbor, "ping -c 1 -W 2 "+router.name())
	if out, err := neighbor.TrySh(reach); err == nil {
		t.Errorf("the restarted container still answers for an address that is not its lease: %s", out)
	}
}
