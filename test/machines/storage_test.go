//go:build lab && machines

package machines

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

// relaxedCeph replaces the timeouts of ceph.conf, which emulated daemons miss.
const relaxedCeph = `sauh ceph conf | sed -E '/^(osd_heartbeat|mon_lease|mon_election|mon_tick|mon_client|objecter)/d
/^\[global\]/a mon_lease = 20\nmon_election_timeout = 20\nmon_clock_drift_allowed = 2\nmon_mgr_beacon_grace = 300
/^\[global\]/a osd_heartbeat_grace = 120\nbluestore_log_op_age = 120\nosd_mclock_skip_benchmark = true' >/root/ceph.conf
sauh ceph conf --from /root/ceph.conf`

// Two cores are not enough for Ceph on three emulated nodes.
func cephIsHealthyAfterAllNodesReboot(t *testing.T) {
	prepared := preparedDisk(t)
	s := newSite(t)
	for i := 1; i <= 2; i++ {
		s.addNode(i, prepared, s.dir).boot()
	}
	install(s, s.copyToShare(debianPackage(t)))
	n1 := s.nodes[0]
	// ceph-crash would keep the node's only CPU busy with attempts to post reports.
	forEach(s.nodes, func(m *machine) { m.run("systemctl mask ceph-crash; sauh ceph install") })
	const options = " --size 2 --min-size 2 --small"
	n1.run("sauh ceph init" + options + "\n" + relaxedCeph)
	t.Log(n1.run("sauh ceph setup --resume --osd /dev/vdb" + options))
	n1.run("sauh ha fence set ceph blocklist ask-timeout=60 timeout=120")
	healthy := func() {
		t.Helper()
		t.Log(n1.until("Ceph to be healthy", `sleep 20 # each query takes seconds of CPU time
s=$(sauh ceph status); echo "$s"
echo "$s" | grep -q HEALTH_OK; echo "$s" | grep -q '2 of 2 up'`))
		forEach(s.nodes, func(m *machine) {
			m.run(fmt.Sprintf(`systemctl is-active ceph-mon@%[1]s; systemctl is-active ceph-mgr@%[1]s
systemctl is-active "ceph-osd@$(ls /var/lib/ceph/osd | cut -d- -f2)"`, m.name))
		})
	}
	healthy()
	g := n1.createGuest(100, "ceph", "--set onboot=1 --set startup=down=20") // Ceph stops before it can shut down
	g.awaitWrites()
	forEach(s.nodes, (*machine).reboot)
	s.awaitCluster()
	healthy()
	g.verify(2)
}

func guestRestartsAfterLosingItsNFSLocks(t *testing.T) {
	s := startCluster(t)
	n1 := s.nodes[0]
	s.addNFSWithLease(20)
	direct, cached := n1.createGuest(100, "nas", ""), n1.createGuest(101, "nas", "")
	cached.awaitWrites()
	n1.run(`sauh vm stop 101
sauh vm set 101 --set "virtio0=$(sauh qm config 101 | sed -n 's/^virtio0: //p'),cache=writeback"; sauh vm start 101`)
	direct.awaitWrites()
	cached.awaitWrites()
	check := s.expectNoFencing()
	n1.run(`nft add table inet outage; nft add chain inet outage out '{ type filter hook output priority 0; }'
nft add rule inet outage out tcp dport 2049 drop; sleep 60; nft delete table inet outage`)
	n1.until("the kernel to report the lost locks", "dmesg | grep 'NFS.*lost .* locks'")
	direct.verify(2)
	cached.verify(3)
	check()
}

// startWithZFSAndLVM returns a running cluster whose first nodes have both.
func startWithZFSAndLVM(t *testing.T, nodes int) *site {
	openzfs := hostWithNetwork(t, repository+"/scripts/openzfs.sh")
	s := startCluster(t)
	modules := s.copyToShare(openzfs + "/modules")
	forEach(s.nodes[:nodes], func(m *machine) {
		m.run(`mkdir -p /lib/modules/$(uname -r)/extra
cp ` + modules + `/*.ko /lib/modules/$(uname -r)/extra; depmod; modprobe zfs
` + aptInstall + "zfsutils-linux lvm2 thin-provisioning-tools")
	})
	return s
}

func specialVolumesWorkOnBlockDevices(t *testing.T) {
	n1 := startWithZFSAndLVM(t, 1).nodes[0]
	for i, kind := range []string{"lvm", "lvmthin", "zfs"} {
		storage := "on-" + kind
		n1.run(fmt.Sprintf("sauh disk %s create %s /dev/vd%c --add-storage", kind, storage, 'b'+i))
		cloudInitAndTPMWork(n1, 100+i, storage)
		efiVariablesPersist(n1, 110+i, storage)
	}
}

// device is a shell expression for the block device that holds a guest's volume.
func device(id int, option string) string {
	return fmt.Sprintf(`$(sauh pvesm path $(sauh qm config %d | sed -n 's/^%s: \([^,]*\).*/\1/p'))`, id, option)
}

func cloudInitAndTPMWork(m *machine, id int, storage string) {
	g := m.createGuest(id, storage, fmt.Sprintf(
		"--set scsihw=virtio-scsi-pci --set scsi0=%[1]s:cloudinit --set ciuser=user-of-%[1]s --set tpmstate0=%[1]s:1,"+
			"version=v2.0", storage))
	g.awaitWrites()
	if cd := g.get("/cd"); !bytes.Contains(cd, []byte("user-of-"+storage)) {
		m.t.Errorf("%s: the cloud-init drive (%d bytes) lacks the user", storage, len(cd))
	}
	g.verify(1)
	m.run(fmt.Sprintf("sauh vm stop %d", id))
	// The firmware has started the TPM, and swtpm has saved its state. A second start must accept that state.
	m.run(fmt.Sprintf(`d=%s; test -b $d; test $(head -c 65536 $d | tr -d '\0' | wc -c) -gt 500
sauh vm start %[2]d; sauh vm stop %[2]d; sauh vm destroy %[2]d`, device(id, "tpmstate0"), id))
}

// efiVariablesPersist relies on OVMF storing its boot entries in the variables when it boots for the first time.
// The guest is emulated, because OVMF under nested KVM makes the emulated node's QEMU exit.
func efiVariablesPersist(m *machine, id int, storage string) {
	m.run(fmt.Sprintf("sauh vm create %d --memory 192 --set bios=ovmf --set efidisk0=%s:1 --set vga=none --set kvm=0",
		id, storage))
	hasEntries := fmt.Sprintf(`d=%s; test -b $d; head -c 540672 $d | tr -d '\0' | grep -qa BootOrder`,
		device(id, "efidisk0"))
	if _, err := m.try(hasEntries); err == nil {
		m.t.Fatalf("%s: a new EFI disk already has boot entries", storage)
	}
	m.run(fmt.Sprintf("sauh vm start %d", id))
	m.until("the firmware to write its variables", hasEntries)
	m.run(fmt.Sprintf("sauh vm stop %[1]d; sauh vm start %[1]d; sauh vm stop %[1]d; %s", id, hasEntries))
	if config := m.run(fmt.Sprintf("sauh qm config %d", id)); !strings.Contains(config, "efitype=4m") {
		m.t.Errorf("%s: the new EFI disk is not of type 4m:\n%s", storage, config)
	}
	m.run(fmt.Sprintf("sauh vm destroy %d", id))
}
