package guestnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

func TestNodesThatCompeteForTheLastAddressesLeaseEachOnce(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("net", 1, "10.50.0.0/27")) // 30 addresses, less the gateway and three nodes
	nodeOf := func(id model.VMID) string { return fmt.Sprint("n", id%3+1) }
	for id := model.VMID(100); id < 130; id++ {
		// the lock keeps anything but Ready from leasing an address
		c.create(nodeOf(id), id, "g", "net", "lock: create\n")
	}
	errs := make([]error, 30)
	var wg sync.WaitGroup
	for i := range errs {
		id := model.VMID(100 + i)
		wg.Go(func() { errs[i] = c.nodes[nodeOf(id)].Ready(t.Context(), id) })
	}
	wg.Wait()
	c.sync()
	owners := map[netip.Addr]int{}
	for i, err := range errs {
		leases := c.nodes["n1"].AddressesOf(model.VMID(100 + i))
		switch {
		case err == nil && len(leases) == 1:
			owners[leases[0].Address] = i
		case !errors.Is(err, model.ErrUnavailable) || len(leases) != 0:
			t.Errorf("guest %d: %v, with %v", 100+i, err, leases)
		}
	}
	if all := c.nodes["n1"].Leases(); len(owners) != 26 || len(all) != 29 {
		t.Errorf("%d guests have distinct addresses, want 26; the leases are %v", len(owners), all)
	}
}

func TestAnAddressStaysWithItsNIC(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("net", 1, "10.50.0.0/24"))
	c.create("n1", 100, "web", "net", "")
	first := c.start("n1", 100)
	c.move(100, "n1", "n2")
	key := model.VM.ConfigKey("n2", 100)
	for _, placeholder := range []string{
		"lock: create\n", "net0: virtio=" + macOf(100) + ",bridge=net\n[PENDING]\ndelete: net0\n",
	} {
		c.write(map[string][]byte{key: []byte(placeholder)})
		testutil.Must(t, c.nodes["n2"].reconcileLeases(t.Context()))
		c.create("n2", 100, "web", "net", "lock: backup\n")
		if got := c.nodes["n2"].AddressesOf(100); len(got) != 1 || got[0].Address != first {
			t.Fatalf("after %q, the guest has %v, want %s", placeholder, got, first)
		}
	}
	c.write(map[string][]byte{key: []byte("name: web\n")})
	testutil.Eventually(t, "only the nodes have leases", func() bool { return len(c.nodes["n1"].Leases()) == 3 })
}

func TestGuestCannotTakeAnotherGuestsAddress(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("net", 1, "10.50.0.0/24"))
	c.create("n1", 100, "a", "net", "ipconfig0: ip=10.50.0.7/24\n")
	if got := c.start("n1", 100).String(); got != "10.50.0.7" {
		t.Fatalf("the static address is leased as %s", got)
	}
	for config, want := range map[string]string{
		"ipconfig0: ip=10.50.0.7/24\n":                 "leased to another guest",
		"ipconfig0: ip=10.50.0.1/24\n":                 "is the gateway",
		"ipconfig0: ip=10.50.0.254/24\n":               "leased to node",
		"net1: virtio=" + macOf(100) + ",bridge=net\n": "already in use in network net",
	} {
		c.create("n2", 101, "b", "net", "")
		next := testutil.Value(
			pveconf.ParseGuest([]byte("net0: virtio=" + macOf(101) + ",bridge=net\n[PENDING]\n" + config)),
		)(t)
		testutil.WantErrorWith(t, c.nodes["n2"].CheckEdit(101, next), model.ErrInvalid, want)
		c.create("n2", 101, "b", "net", config)
		testutil.Must(t, c.nodes["n2"].CheckEdit(101, next)) // other edits stay possible
		if err := c.nodes["n2"].Ready(t.Context(), 101); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", config, err, want)
		}
	}
}

func TestANodeCannotJoinFromAGuestSubnet(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("net", 1, "10.50.0.0/24"))
	s := c.nodes["n1"].Cache.Snapshot()
	testutil.Must(t, CheckJoin(s, model.Node{Name: "n4", Mgmt: "10.10.1.4", Cluster: "10.10.2.4"}))
	err := CheckJoin(s, model.Node{Name: "n4", Mgmt: "10.10.1.4", Cluster: "10.50.0.4"})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "guest network net")
}

func TestAReservedAddressGoesToItsMACAddressAndOutlivesTheGuest(t *testing.T) {
	c, address := newCluster(t, nil), netip.MustParseAddr("10.50.0.9")
	c.apply(private("net", 1, "10.50.0.0/24"))
	n1 := c.nodes["n1"]
	testutil.Must(t, n1.Reserve(t.Context(), sdn.Lease{Network: "net", Address: address, MAC: "bc:24:11:00:00:64"}))
	testutil.WantErrorWith(t, n1.Reserve(t.Context(), sdn.Lease{Network: "net", Address: address}), model.ErrExists,
		"reserved")
	c.create("n2", 100, "a", "net", "")
	if got := c.start("n2", 100); got != address {
		t.Fatalf("the guest has %s", got)
	}
	err := n1.Reserve(t.Context(), sdn.Lease{Network: "net", Address: address.Next(), MAC: macOf(100)})
	testutil.WantErrorWith(t, err, model.ErrBusy, "may be using")
	c.destroy("n2", 100)
	testutil.Eventually(t, "the reservation is free", func() bool {
		l := n1.Leases()[0]
		return l.Address == address && l.VMID == 0
	})
	testutil.Must(t, n1.Release(t.Context(), "net", address))
	testutil.WantErrorWith(t, n1.Release(t.Context(), "net", address), model.ErrNotFound, "is not leased")
}

func TestPortForwardsAreUniqueAndDeletedWithTheGuest(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("net", 1, "10.50.0.0/24"))
	c.create("n1", 100, "a", "net", "")
	c.create("n1", 101, "b", "vmbr0", "")
	n2, ssh := c.nodes["n2"], sdn.Forward{Protocol: "tcp", VMID: 100, GuestPort: 22}
	limited, again := ssh, ssh
	limited.Source, again.Port = netip.MustParsePrefix("192.0.2.0/24"), 22100
	for i, requested := range []sdn.Forward{ssh, limited, ssh, limited, again} { // a repetition adds nothing
		if f := testutil.Value(n2.AddForward(t.Context(), requested))(t); f.Port != 22100+i%2 || f.Network != "net" {
			t.Errorf("request %d: got %+v, want port %d", i, f, 22100+i%2)
		}
	}
	for want, f := range map[string]sdn.Forward{
		"already forwarded": {Protocol: "tcp", Port: 22100, VMID: 100, GuestPort: 80},
		"for the cluster":   {Protocol: "tcp", Port: 2380, VMID: 100, GuestPort: 80},
		"for migrations":    {Protocol: "tcp", Port: 40000, VMID: 100, GuestPort: 80},
		"use tcp or udp":    {Protocol: "tcp; flush", VMID: 100, GuestPort: 80},
		"has no NIC":        {Protocol: "tcp", VMID: 101, GuestPort: 80},
		"does not exist":    {Protocol: "tcp", VMID: 102, GuestPort: 80},
	} {
		if _, err := n2.AddForward(t.Context(), f); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", f, err, want)
		}
	}
	var txn store.Txn
	testutil.Must(t, RemoveForwards(t.Context(), c.store, 100, &txn))
	if len(txn.Then) != 2 {
		t.Errorf("destroying the guest would do %v", txn.Then)
	}
	c.destroy("n1", 100)
	testutil.Eventually(t, "forwards and lease are gone", func() bool {
		return len(n2.Forwards()) == 0 && len(n2.Leases()) == 3
	})
}

func TestANICThatWouldNotReachItsGatewayIsRefused(t *testing.T) {
	c, n := newCluster(t, nil), private("net", 1, "10.50.0.0/24")
	c.apply(n)
	check := func(config string) error {
		return c.nodes["n1"].CheckEdit(100, testutil.Value(pveconf.ParseGuest([]byte(config)))(t))
	}
	nic := "net0: virtio=" + macOf(100) + ",bridge="
	const gateway = "0E:E8:49:5F:78:75"
	for config, want := range map[string]string{
		nic + "net,tag=5\n":                         "has no VLANs",
		nic + "net,tag=5,link_down=1\n":             "has no VLANs",
		nic + "net,trunks=5-7\n":                    "has no VLANs",
		nic + "net\nipconfig0: ip=10.51.0.7/24\n":   "use ip=dhcp, or an address in 10.50.0.0/24",
		"net0: virtio=" + gateway + ",bridge=net\n": "already in use",
	} {
		testutil.WantErrorWith(t, check(config), model.ErrInvalid, want)
	}
	testutil.Must(t, check(nic+"vmbr0,tag=5\n"))
	n.Unbound = true
	c.apply(n)
	testutil.Must(t, check(nic+"net\nipconfig0: ip=10.51.0.7/24\n"))
}

func TestNewTagsNeedAVLANAwareNetworkEvenWithoutSubnets(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(sdn.Network{Name: "plain", Zone: "z", Type: sdn.VXLAN, Tag: 1},
		sdn.Network{Name: "trunk", Zone: "z", Type: sdn.VXLAN, Tag: 2, VLANAware: true})
	check := func(bridge string) error {
		config := "net0: virtio=" + macOf(100) + ",bridge=" + bridge + "\n"
		return c.nodes["n1"].CheckEdit(100, testutil.Value(pveconf.ParseGuest([]byte(config)))(t))
	}
	testutil.Must(t, check("trunk,tag=5"))
	testutil.Must(t, check("plain"))
	testutil.WantErrorWith(t, check("plain,tag=5"), model.ErrInvalid, "has no VLANs")
	testutil.WantErrorWith(t, check("plain,trunks=5-7"), model.ErrInvalid, "has no VLANs")

	c.create("n1", 100, "a", "plain,tag=5", "") // as 0.2.0 allowed
	testutil.Must(t, c.nodes["n1"].Ready(t.Context(), 100))
	testutil.Must(t, check("plain,tag=5,link_down=1"))
	testutil.WantErrorWith(t, check("plain,tag=6"), model.ErrInvalid, "has no VLANs")
}

func TestPortForwardFollowsItsNICToAnotherNetwork(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("one", 1, "10.50.0.0/24"), private("other", 2, "10.51.0.0/24"),
		private("second", 3, "10.52.0.0/24"))
	n1, second := c.nodes["n1"], "net1: virtio="+macOf(200)+",bridge=second\n"
	want := func(networks ...string) {
		t.Helper()
		testutil.Must(t, n1.reconcileLeases(t.Context()))
		var got []string
		for _, f := range n1.Forwards() {
			got = append(got, f.Network)
		}
		if !slices.Equal(got, networks) {
			t.Fatalf("the forwards lead to %v, want %v", got, networks)
		}
	}
	c.create("n1", 100, "a", "one", second)
	testutil.Value(n1.AddForward(t.Context(), sdn.Forward{Protocol: "tcp", VMID: 100, GuestPort: 22}))(t)
	c.create("n1", 100, "a", "one", second+"[PENDING]\nnet0: virtio="+macOf(100)+",bridge=other\n")
	want("one")
	c.write(map[string][]byte{model.VM.ConfigKey("n1", 100): []byte("lock: create\n")})
	want("one")
	c.write(map[string][]byte{
		model.VM.ConfigKey("n1", 100): []byte("net0: virtio=" + macOf(300) + ",bridge=other\n" + second),
	})
	want("other")
	c.create("n1", 100, "a", "vmbr0", second) // the guest's other NIC is not exposed instead
	want()

	// Sauh 0.2.0 records no NIC, and may have left the forward in a network that the guest has left. That port stays
	// closed.
	c.create("n1", 100, "a", "other", "")
	c.write(map[string][]byte{sdn.ForwardPrefix + "tcp/22100": []byte(
		`{"protocol":"tcp","port":22100,"vmid":100,"guest_port":22,"network":"one"}`)})
	want()
}
