//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// Under the previous release, VM 100 gets its disk below a share that n1 has not mounted, and container 200 uses an
// address other than its DHCP lease. The current release allows neither, but must not disturb these guests.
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
	boot, writes := vm.WithHA().MustRespond(waitTimeout).BootID, vm.StartWriteVerifier()

	r.Must("n1", "net create office --subnet 10.50.0.0/24")
	nic := map[string]string{"net0": "name=eth0,bridge=office,ip=dhcp"}
	router, neighbor := r.ProbeContainer(200, "n2", nic), r.ProbeContainer(201, "n2", nic)
	const addAddress = "ip -4 address show eth0 | grep 10.50.0. && ip address add 10.50.0.250/24 dev eth0"
	const reach = "ping -c 1 -W 2 10.50.0.250"
	runs := func(ct *probeContainer, script string) {
		t.Helper()
		r.Eventually(script, waitTimeout, func() error { _, err := ct.TrySh(script); return err })
	}
	runs(router, addAddress)
	runs(neighbor, reach)

	for _, n := range r.names {
		r.upgradeAgent(n, previous, current)
		r.AwaitHealthy()
	}
	shows := func(command, want string) {
		t.Helper()
		r.Eventually(command+" shows "+want, waitTimeout, func() error {
			if got := r.Sauh("n1", command); !strings.Contains(got.out, want) {
				return fmt.Errorf("got %s", got)
			}
			return nil
		})
	}
	shows("storage list", "a mount would hide")
	shows("ha check", "0 protected, 1 unprotected")
	r.Refused("n1", "vm create 101 --virtio0 share:0.01", "sauh vm disk move")
	runs(neighbor, reach)

	r.Must("n1", "vm disk move 100 virtio0 --storage nas --delete")
	r.Shell("n1", "mount --bind /srv/nas/export /mnt/share")
	r.Must("n1", "vm disk move 100 virtio0 --storage share --delete")
	r.Shell("n3", "ls /mnt/share/images/100/vm-100-*")
	shows("ha check", "1 protected, 0 unprotected")
	writes.MustProgress(waitTimeout)
	writes.MustBeIntact()
	if vm.MustRespond(waitTimeout).BootID != boot {
		t.Error("the VM was restarted")
	}

	router.Power("reboot")
	runs(router, addAddress)
	runs(neighbor, "ping -c 1 -W 2 "+router.name())
	if out, err := neighbor.TrySh(reach); err == nil {
		t.Errorf("the restarted container still answers for an address that is not its lease: %s", out)
	}
}
