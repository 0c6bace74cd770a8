//go:build lab && machines

package machines

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

// The guests of both VLANs share one subnet, so that only the VLANs separate them.
const vlanNetwork = "10.9.3."

// addSwitch adds a machine that acts as a managed switch, since the host's kernel need not have LACP or VLANs. Each
// node's ens6 and ens7 lead to one of its bonds. Untagged traffic continues to the cluster network, and VLANs 10 and 20
// to the host's bridges vlan10 and vlan20. configure must be called once it is on.
func (s *site) addSwitch() (m *machine, configure func()) {
	m = s.addMachine("switch", 9, s.stock+"/disk.raw", s.dir)
	m.options = append(m.options, "-m", "512")
	m.plug(4, clusterBridge)
	script := `modprobe bonding max_bonds=0
ip link add br0 up type bridge vlan_filtering 1 forward_delay 0
ip link set ens4 up master br0
`
	for i, vlan := range []int{10, 20} {
		bridge := fmt.Sprint("vlan", vlan)
		s.addBridge(bridge)
		host(s.t, "ip", "address", "add", fmt.Sprint(vlanNetwork, vlan, "/32"), "dev", bridge)
		host(s.t, "ip", "route", "add", fmt.Sprint(vlanNetwork, 100+vlan, "/32"), "dev", bridge)
		m.plug(5+i, bridge)
		script += fmt.Sprintf("ip link set ens%[1]d up master br0; bridge vlan del dev ens%[1]d vid 1\n"+
			"bridge vlan add dev ens%[1]d vid %[2]d pvid untagged\n", 5+i, vlan)
	}
	// UDP drops what a NIC does not read, as a cable does. A unix socket would block the sender's queue.
	const cable = "dgram,local.type=inet,local.host=127.0.0.1,local.port=%d," +
		"remote.type=inet,remote.host=127.0.0.1,remote.port=%d"
	for _, n := range s.nodes {
		script += fmt.Sprintf("ip link add %s type bond mode 802.3ad miimon 100 lacp_rate fast\n", n.name)
		for _, slot := range []int{6, 7} {
			localPort, remotePort := 20000+switchPort(n, slot), 21000+switchPort(n, slot)
			n.addNIC(slot, fmt.Sprintf(cable, remotePort, localPort))
			m.addNIC(switchPort(n, slot), fmt.Sprintf(cable, localPort, remotePort))
			script += fmt.Sprintf("ip link set ens%d master %s\n", switchPort(n, slot), n.name)
		}
		script += fmt.Sprintf("ip link set %[1]s up master br0; bridge vlan add dev %[1]s vid 10-20\n", n.name)
	}
	return m, func() {
		m.awaitBoot()
		m.run(script)
	}
}

// switchPort is the slot of the switch's NIC that is connected to a node's NIC.
func switchPort(n *machine, slot int) int { return 2*n.number + slot - 1 }

func bondSurvivesALinkLossAndVLANsStaySeparate(t *testing.T) {
	s := newCluster(t)
	sw, configure := s.addSwitch()
	s.start()
	configure()
	n1, n2 := s.nodes[0], s.nodes[1]
	s.addNFS()
	check := s.expectNoFencing()

	// The cluster network moves to the bond while the cluster runs. Only n1's bridge is VLAN-aware.
	for _, m := range s.nodes {
		m.run("sauh network create bond0 --type bond --slaves ens6,ens7 --bond-mode 802.3ad; sauh network apply")
		m.until("LACP to aggregate both links", "grep 'Number of ports: 2' /proc/net/bonding/bond0")
		vlanFlag := ""
		if m == n1 {
			vlanFlag = "--vlan-aware"
		}
		t.Log(m.run(fmt.Sprintf(`sauh network set %s --delete cidr
sauh network create vmbr1 --type bridge --ports bond0 --cidr %s/24 %s
sauh network diff
sauh network apply`, clusterNIC, m.cluster(), vlanFlag)))
		m.control("set_link", map[string]any{"name": clusterNIC, "up": false})
	}
	guests := map[int]*probeGuest{}
	for _, vlan := range []int{10, 20} {
		guests[vlan] = n1.createGuestAt(fmt.Sprint(vlanNetwork, 100+vlan), 100+vlan, "nas",
			fmt.Sprint("--net0 virtio,bridge=vmbr1,tag=", vlan))
	}
	wantSeparation := func() {
		t.Helper()
		for vlan, g := range guests {
			g.awaitWrites()
			s.ping(fmt.Sprint("vlan", vlan), g.address)
			for _, other := range []string{fmt.Sprint("vlan", 30-vlan), clusterBridge} {
				// The guest would answer the ARP request, even if it had no route for the echo reply.
				_ = exec.CommandContext(t.Context(), "ping", "-c", "1", "-w", "5", "-I", other, g.address).Run()
				if entry := host(t, "ip", "neighbour", "show", g.address, "dev", other); entry == "" ||
					strings.Contains(entry, "lladdr") {
					t.Errorf("guest %d in VLAN %d: the neighbour entry on %s is %q, want an unanswered one",
						g.id, vlan, other, entry)
				}
			}
		}
	}
	wantSeparation()
	n1.run("sauh vm migrate 120 --to n2 --online")
	wantSeparation()
	// A reload must leave running guests in their VLANs, on both kinds of bridge.
	forEach([]*machine{n1, n2}, func(m *machine) {
		m.run("sauh network set vmbr1 --comment guests; sauh network apply")
	})
	wantSeparation()

	// Without the management network, etcd depends only on the bonds.
	forEach(s.nodes, func(m *machine) {
		m.until("the store's four streams to use the bond",
			"test $(ss -Htn state established dst "+clusterNetwork+"0/24 dport = :2380 | wc -l) -ge 4")
	})
	before := s.electionLog()
	for _, m := range s.nodes {
		m.control("set_link", map[string]any{"name": mgmtNIC, "up": false})
	}
	for _, m := range s.nodes {
		for _, slot := range []int{6, 7} { // one of the two carries the traffic
			for _, link := range []struct {
				up    bool
				ports int
			}{{false, 1}, {true, 2}} {
				step(t, "%s ens%d: link up: %v", m.name, slot, link.up)
				m.control("set_link", map[string]any{"name": fmt.Sprint("ens", slot), "up": link.up})
				sw.control("set_link", map[string]any{"name": fmt.Sprint("ens", switchPort(m, slot)), "up": link.up})
				m.until("the bond to notice",
					fmt.Sprintf("test $(cat /sys/class/net/ens[67]/bonding_slave/mii_status | grep -c up) = %d",
						link.ports))
				m.run("sauh vm set 110 --description " + m.name)
				guests[10].awaitWrites()
			}
		}
	}
	if after := s.electionLog(); after != before {
		t.Errorf("there was an election: the leaders were\n%s\nand are now\n%s", before, after)
	}
	wantSeparation()
	for _, g := range guests {
		g.verify(1)
	}
	check()
}

// electionLog returns n1's log of etcd's leader elections.
func (s *site) electionLog() string {
	s.t.Helper()
	return s.nodes[0].run("journalctl -b -u sauh-agent | grep 'the store has a new leader'")
}

func badNetworkChangeIsRolledBack(t *testing.T) {
	s := newCluster(t)
	n1 := s.nodes[0]
	s.addBridge("nowhere")
	n1.plug(6, "nowhere")
	n1.addNIC(7, "hubport,hubid=0")
	s.start()
	s.addNFS()
	g := n1.createGuest(100, "nas", "")
	g.awaitWrites()
	g.addToHA(n1)
	check := s.expectNoFencing()
	n1.run("sauh network create vmbr9 --type bridge --cidr 10.9.9.1/24; sauh network apply; ip address show vmbr9 | " +
		"grep 10.9.9.1")
	const state = "cat /etc/network/interfaces; ip -4 -br address; ip -4 route; ls /sys/class/net/vmbr0/brif"
	before := n1.run(state)

	wrongPort := "sauh network set vmbr0 --ports ens6"
	wrongCable := fmt.Sprintf("sauh network set %s --delete cidr; sauh network set ens7 --cidr %s/24 --autostart",
		clusterNIC, n1.cluster())
	// The switch carries only 1500 bytes. That matters as soon as two nodes use more.
	jumbo := "sauh network set " + clusterNIC + " --mtu 9000"
	s.nodes[1].run(jumbo + "; sauh network apply")
	for _, change := range []string{wrongPort + "; " + wrongCable, wrongPort, wrongCable, jumbo} {
		n1.run(change)
		var err error
		until(t, "the node to be idle enough for a trial", func() error {
			_, err = n1.try("sauh network apply")
			return errorUnless(err == nil || !strings.Contains(err.Error(), "less busy"), "%v", err)
		})
		t.Log(err)
		if err == nil || !strings.Contains(err.Error(), "rolled back") {
			t.Fatalf("applying %q: got %v, want a rollback", change, err)
		}
		if after := n1.run(state); after != before {
			t.Fatalf("the network was\n%s\nand is now\n%s", before, after)
		}
		s.ping(mgmtBridge, n1.mgmt())
		s.ping(clusterBridge, n1.cluster())
		g.awaitWrites()
		n1.run("sauh network revert")
	}
	n1.run("! journalctl -b -u sauh-guard | grep 'guest is now frozen'")
	g.verify(1)
	g.wantKVM(n1)
	check()
}
