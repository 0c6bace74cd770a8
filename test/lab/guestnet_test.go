//go:build lab

package labtest

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

func TestAGuestInAPrivateNetworkKeepsItsAddressNameAndForwards(t *testing.T) {
	r := fresh(t, "guestnet", 3)
	r.BuildCluster()
	outside := testutil.Value(r.AddOutside(t.Context()))(t)
	defer outside.Close()
	server := testutil.Value(outside.Listen(80))(t)
	defer server.Close()
	go func() {
		for c, err := server.Accept(); err == nil; c, err = server.Accept() {
			fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).IP)
			c.Close()
		}
	}()

	r.Must("n1", "net create office --subnet 10.50.0.0/24")
	r.Refused("n2", "net create other --subnet 10.50.0.128/25", "overlaps")
	r.Refused("n2", "net create other --subnet 10.10.2.0/24", "overlaps")

	// The test reaches the VM only by the forwards on n3.
	vm := r.Guest(101)
	disk := vm.disk(image.Config{Quiet: true})
	testutil.Must(t, image.Personalize(filepath.Join(r.NAS(), filepath.Base(disk)), image.Config{
		Quiet: true, Hostname: "web", IP: netip.MustParsePrefix("10.50.0.10/24"),
		Gateway: netip.MustParseAddr("10.50.0.1"),
	}))
	vm.ip = "10.10.1.3"
	vm.task(func(ctx context.Context, c *client.Client) (string, error) {
		return c.CreateGuest(ctx, "n1", api.CreateGuestRequest{VMID: 101, Start: true, Params: map[string]string{
			"name": "web", "memory": "256", "virtio0": "nas:0,import-from=" + disk,
			"net0":      "virtio,bridge=office,firewall=1",
			"ipconfig0": "ip=10.50.0.10/24", "serial0": "socket", "vga": "serial0",
		}})
	})
	r.Must("n1", "net forward add 101 80 --port 80")
	r.Must("n1", "net forward add 101 7 --port 7 --protocol udp")
	boot, echo := vm.MustRespond(waitTimeout).BootID, vm.Echo()

	ct := r.ProbeContainer(200, "n3", map[string]string{"net0": "name=eth0,bridge=office,ip=dhcp"})
	mustPrint := func(script, want string) {
		t.Helper()
		r.Eventually(script, waitTimeout, func() error {
			got, err := ct.TrySh(script)
			if err == nil && !strings.Contains(got, want) {
				err = fmt.Errorf("got %q, want %q", got, want)
			}
			return err
		})
	}
	r.Refused("n1", "pct set 200 --net0 name=eth0,bridge=office,ip=10.50.0.10/24", "leased to another guest")
	const fetchStats = "timeout 5 wget -qO- http://web/stats"
	mustPrint(fetchStats, boot)
	mustPrint("timeout 5 nc "+lab.OutsideAddress+" 80 </dev/null", "10.10.1.3")
	for _, node := range []string{"10.10.1.1", "10.10.1.3", "10.10.2.1", "10.50.0.1"} {
		mustPrint("nc -w 1 "+node+" 8006 </dev/null 2>&1 || true", "timed out")
	}

	// The networks need neither a particular agent process nor a quorum.
	r.restartAgent("n3")
	r.AwaitHealthy()
	for _, node := range []string{"n1", "n2"} {
		r.Signal(node, agentUnit, syscall.SIGSTOP)
	}
	r.awaitNoQuorum("n3")
	vm.MustRespond(waitTimeout)
	mustPrint(fetchStats, boot)
	mustPrint("timeout 5 nc "+lab.OutsideAddress+" 80 </dev/null", "10.10.1.3")
	for _, node := range []string{"n1", "n2"} {
		r.Signal(node, agentUnit, syscall.SIGCONT)
	}
	r.AwaitHealthy()

	for _, hop := range [][2]string{{"n1", "n3"}, {"n3", "n2"}} {
		since := time.Now()
		vm.Migrate(hop[0], hop[1], true)
		mustPrint(fetchStats, boot)
		if vm.MustRespond(waitTimeout).BootID != boot {
			t.Error("the guest rebooted")
		}
		r.Record("downtime through a forward", longestGap(echo, since))
	}

	// A quota never blocks a recovery.
	vm.WithHA()
	r.Must("n1", "pool create full")
	r.Must("n1", "pool add full --guests 101")
	r.Must("n1", "pool quota full --guests 0 --cores 0 --memory 0 --disk 0")
	r.Refused("n1", "qm set 101 --memory 512", "pool 'full'")
	vm.MustStartElsewhere("n2", r.PowerOff("n2"))
	mustPrint(fetchStats, vm.MustRespond(waitTimeout).BootID)
	r.PowerOn("n2")
	r.AwaitHealthy()
	vm.ip = "10.10.1.2"
	vm.MustRespond(waitTimeout)
	r.Refused("n1", "net remove office", "101")
}

func TestARunningGuestFollowsItsNICToAnotherNetwork(t *testing.T) {
	r := fresh(t, "netmove", 3)
	r.BuildCluster()
	r.Must("n1", "net create one --subnet 10.50.0.0/24")
	r.Must("n1", "net create other --subnet 10.51.0.0/24")
	const nic = "name=eth0,hwaddr=BC:24:11:00:00:C8,ip=dhcp,bridge="
	ct := r.ProbeContainer(200, "n1", map[string]string{"hostname": "mover", "net0": nic + "one"})
	r.Must("n1", "net forward add 200 22")
	in := func(network, prefix string) {
		t.Helper()
		script := fmt.Sprintf(
			`set -ex; grep -x 'nameserver %[1]s1' /etc/resolv.conf; ip route | grep 'default via %[1]s1'
			own=$(ip -4 -o address show eth0 | sed 's,.*inet \([0-9.]*\).*,\1,')
			nslookup -type=a mover.%[2]s.internal | grep -x "Address: $own"`,
			prefix,
			network,
		)
		r.Eventually("the container works in "+network, waitTimeout, func() error {
			_, err := ct.TrySh(script)
			return err
		})
		r.Eventually("the port forward reaches "+network, waitTimeout, func() error {
			if got := r.Must("n1", "net forward list").out; !strings.Contains(got, network) {
				return fmt.Errorf("got %s", got)
			}
			return nil
		})
	}
	in("one", "10.50.0.")
	r.Refused("n1", "pct set 200 --net0 "+nic+"other,tag=5", "has no VLANs")
	r.Must("n1", "pct set 200 --net0 "+nic+"other")
	in("other", "10.51.0.")

	const nicOption = " --net0 virtio=BC:24:11:00:00:65,bridge="
	r.Must("n1", "qm create 101 --memory 64"+nicOption+"one")
	r.Must("n1", "qm start 101")
	r.Must("n1", "qm set 101"+nicOption+"other")
	if got := r.Must("n1", "qm config 101 --current").out; !strings.Contains(got, "bridge=other") {
		t.Errorf("the running VM has\n%s", got)
	}
}
