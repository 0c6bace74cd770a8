//go:build lab && machines

package machines

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/testutil"
)

const (
	nodeCount = 3

	// The switches are bridges on the host, which has the address .1 in both networks.
	mgmtBridge, mgmtNetwork, mgmtNIC          = "mgmt", "10.9.1.", "ens4"
	clusterBridge, clusterNetwork, clusterNIC = "cluster", "10.9.2.", "ens5"
)

// site is a set of machines with their switches.
type site struct {
	t        *testing.T
	dir      string // disks and sockets
	stock    string // kernel and initrd
	machines []*machine
	nodes    []*machine
	undo     []func() // removes the links and servers, after the machines are off
}

func newSite(t *testing.T) *site {
	t.Helper()
	stock := stockImage(t)
	s := newEmptySite(t)
	s.stock = stock
	return s
}

// newEmptySite has only the switches.
func newEmptySite(t *testing.T) *site {
	t.Helper()
	// Not t.TempDir: its names are too long for sockets, and /tmp may be in memory.
	s := &site{t: t, dir: testutil.Value(os.MkdirTemp("/var/tmp", "sauh-machines-"))(t)}
	t.Cleanup(func() { testutil.Must(t, os.RemoveAll(s.dir)) })
	testutil.Must(t, os.Mkdir(s.share(), 0o755))
	testutil.Must(t, os.RemoveAll(filepath.Dir(s.log(""))))
	testutil.Must(t, os.MkdirAll(filepath.Dir(s.log("")), 0o755))
	t.Cleanup(s.stop)
	host(t, "ip", "link", "set", "lo", "up")
	for bridge, network := range map[string]string{mgmtBridge: mgmtNetwork, clusterBridge: clusterNetwork} {
		s.addBridge(bridge)
		host(t, "ip", "address", "add", network+"1/24", "dev", bridge)
	}
	return s
}

// stop saves the journals and switches all machines off.
func (s *site) stop() {
	if s.t.Failed() && *hold {
		step(s.t, "holding the machines; their guest agents and monitors listen in %s", s.dir)
		interrupt := make(chan os.Signal, 1)
		signal.Notify(interrupt, os.Interrupt)
		<-interrupt
		signal.Stop(interrupt)
	}
	for _, m := range s.machines {
		if s.t.Failed() && !m.off() && m.agent.Ping(testutil.Context(s.t, testutil.Timeout/10)) == nil {
			journal, _ := m.try("journalctl --no-pager --output short-precise --lines 5000") // best effort
			testutil.Must(s.t, os.WriteFile(s.log(m.name+"-journal"), []byte(journal), 0o644))
		}
		m.kill()
	}
	for _, undo := range s.undo {
		undo()
	}
}

func (s *site) log(name string) string {
	return filepath.Join(repository, "out/machines", strings.TrimPrefix(s.t.Name(), "TestScenarios/"), name+".log")
}

// share is the directory that the machines mount at /mnt/share.
func (s *site) share() string { return filepath.Join(s.dir, "share") }

// copyToShare copies a file to the shared directory and returns its path in the machines.
func (s *site) copyToShare(path string) string {
	host(s.t, "cp", "-r", path, s.share())
	return "/mnt/share/" + filepath.Base(path)
}

func (s *site) addLink(name string, create ...string) {
	host(s.t, append([]string{"ip"}, create...)...)
	s.undo = append(s.undo, func() {
		testutil.Must(s.t, exec.Command("ip", "link", "delete", name).Run())
	})
	host(s.t, "ip", "link", "set", name, "up")
}

func (s *site) addBridge(name string) {
	s.addLink(name, "link", "add", name, "type", "bridge", "forward_delay", "0")
}

// addMachine defines a machine whose system disk, in diskDir, starts as a copy of image.
func (s *site) addMachine(name string, number int, image, diskDir string) *machine {
	m := &machine{t: s.t, site: s, name: name, number: number}
	disk, format := filepath.Join(diskDir, name+".qcow2"), strings.TrimPrefix(filepath.Ext(image), ".")
	host(s.t, "qemu-img", "create", "-q", "-f", "qcow2", "-b", image, "-F", format, disk)
	m.addDisk(3, disk)
	m.options = append(m.options, "-kernel", s.stock+"/vmlinuz", "-initrd", s.stock+"/initrd",
		// Hardening, huge pages and the checks of the emulated timers only cost time here.
		"-append", "root=/dev/vda ro console=ttyS0 quiet mitigations=off no_timer_check tsc=reliable "+
			"init_on_alloc=0 transparent_hugepage=never")
	s.machines = append(s.machines, m)
	return m
}

func (s *site) addNode(number int, image, diskDir string) *machine {
	m := s.addMachine(fmt.Sprintf("n%d", number), number, image, diskDir)
	m.options = append(m.options, "-m", "4096", "-smp", "1")
	m.plug(4, mgmtBridge)
	m.plug(5, clusterBridge)
	for slot := 0x14; slot <= 0x16; slot++ { // the spare disks vdb to vdd
		disk := m.file(fmt.Sprintf("-%d.qcow2", slot))
		host(s.t, "qemu-img", "create", "-q", "-f", "qcow2", disk, "12G")
		m.addDisk(slot, disk)
	}
	s.nodes = append(s.nodes, m)
	return m
}

// addDisk attaches a disk. Flushes stop at the host's page cache, which a killed machine does not lose.
func (m *machine) addDisk(slot int, file string) {
	m.options = append(m.options,
		"-drive", fmt.Sprintf("if=none,id=disk%d,format=qcow2,cache=unsafe,discard=unmap,file=%s", slot, file),
		"-device", fmt.Sprintf("virtio-blk-pci,drive=disk%d,addr=%x,serial=%s-%d", slot, slot, m.name, slot))
}

// addNIC adds the interface ensSLOT with a QEMU network backend. LACP needs to know a link's speed.
func (m *machine) addNIC(slot int, backend string) {
	m.options = append(m.options, "-netdev", fmt.Sprintf("%s,id=ens%d", backend, slot), "-device",
		fmt.Sprintf("%s,netdev=ens%d,addr=%x,mac=%s,romfile=",
			cmp.Or(m.nicModel, "virtio-net-pci,speed=1000,duplex=full"), slot, slot, m.mac(slot)))
}

func (m *machine) mac(slot int) string { return fmt.Sprintf("52:54:00:09:%02x:%02x", slot, m.number) }

// plug connects the interface ensSLOT to a bridge of the host.
func (m *machine) plug(slot int, bridge string) {
	tap := m.name + "-" + bridge
	m.site.addLink(tap, "tuntap", "add", tap, "mode", "tap")
	host(m.t, "ip", "link", "set", tap, "master", bridge)
	m.addNIC(slot, "tap,script=no,downscript=no,ifname="+tap)
}

func (m *machine) mgmt() string    { return fmt.Sprint(mgmtNetwork, 10+m.number) }
func (m *machine) cluster() string { return fmt.Sprint(clusterNetwork, 10+m.number) }

// setIdentity writes what Debian's installer writes for a server with a static address.
func (m *machine) setIdentity() {
	m.awaitBoot()
	m.run(fmt.Sprintf(`echo %[1]s >/etc/hostname
hostname %[1]s
printf '127.0.0.1\tlocalhost\n127.0.1.1\t%[1]s\n' >/etc/hosts
cat >/etc/network/interfaces <<END
source /etc/network/interfaces.d/*

# The loopback network interface
auto lo
iface lo inet loopback

# The primary network interface
allow-hotplug %[2]s
iface %[2]s inet static
	address %[3]s/24
	gateway %[4]s1
END
ifup %[2]s`, m.name, mgmtNIC, m.mgmt(), mgmtNetwork))
}

func (s *site) ping(from, address string) {
	s.t.Helper()
	host(s.t, "ping", "-c", "1", "-w", "60", "-I", from, address)
}

// newCluster defines the nodes of an installed cluster, which are still off.
func newCluster(t *testing.T) *site {
	t.Helper()
	disks := clusterDisks(t)
	s := newSite(t)
	for i := 1; i <= nodeCount; i++ {
		s.addNode(i, fmt.Sprintf("%s/n%d.qcow2", disks, i), s.dir)
	}
	return s
}

// startCluster returns a running cluster.
func startCluster(t *testing.T) *site {
	t.Helper()
	s := newCluster(t)
	s.start()
	return s
}

func (s *site) start() {
	s.t.Helper()
	for _, m := range s.machines {
		m.boot()
	}
	s.awaitCluster()
}

func (m *machine) status() (st api.ClusterStatus, err error) {
	return st, m.decode("sauh cluster status --output json", &st)
}

// awaitCluster waits until all nodes are online, as each of them sees it.
func (s *site) awaitCluster() {
	s.t.Helper()
	for _, m := range s.nodes {
		until(s.t, m.name+" to see a complete cluster", func() error {
			st, err := m.status()
			if err != nil {
				return err
			}
			return provision.CheckCluster(st, len(s.nodes))
		})
	}
}

// expectNoFencing returns a function that checks that no node has been reset or fenced since this call. Fencing a node
// raises its epoch.
func (s *site) expectNoFencing() func() {
	s.t.Helper()
	state := func() (lines []string) {
		for i, n := range testutil.Value(s.nodes[0].status())(s.t).Nodes {
			lines = append(lines,
				fmt.Sprintf("%s: epoch %d, %d resets", n.Name, n.Epoch, len(s.nodes[i].eventTimes("RESET"))))
		}
		return lines
	}
	before := strings.Join(state(), "; ")
	return func() {
		s.t.Helper()
		s.awaitCluster()
		if after := strings.Join(state(), "; "); after != before {
			s.t.Errorf("a node was reset or fenced:\nbefore: %s\nafter:  %s", before, after)
		}
	}
}

// addNFS exports a directory of the host as the storage nas. It offers no NFS 4.2, because nfs-ganesha is known
// to answer READ_PLUS wrongly (seen in 4.3), which Linux 6.12 uses. Like a real server's, its lease outlasts the trial
// of a network change.
func (s *site) addNFS() { s.addNFSWithLease(120) }

func (s *site) addNFSWithLease(seconds int) {
	s.t.Helper()
	export := filepath.Join(s.dir, "export")
	testutil.Must(s.t, os.Mkdir(export, 0o755))
	config := filepath.Join(s.dir, "ganesha.conf")
	testutil.Must(s.t, os.WriteFile(config,
		fmt.Appendf(nil,
			`NFS_CORE_PARAM { Enable_NLM = false; Enable_RQUOTA = false; Allow_Set_IO_Flusher_Fail = true; }
NFSV4 { Minor_Versions = 0, 1; Graceless = true; RecoveryBackend = fs; Lease_Lifetime = %d; Only_Numeric_Owners = true; }
EXPORT {
	Export_Id = 1; Path = "%s"; Pseudo = /export; Protocols = 4; Access_Type = RW; Squash = No_Root_Squash; Sectype = sys;
	FSAL { Name = VFS; }
}
`, seconds, export), 0o644))
	const serve = `mount -t tmpfs run /run; mount -t tmpfs state /var/lib/nfs; mkdir -p /run/rpcbind /var/lib/nfs/ganesha
rpcbind; ganesha.nfsd -F -f "$0" -N NIV_WARN -L "$1" -p /run/ganesha.pid`
	server := exec.Command("unshare", "--pid", "--kill-child", "--mount-proc",
		"sh", "-ec", serve, config, testutil.Value(filepath.Abs(s.log("nfs")))(s.t))
	testutil.Must(s.t, server.Start())
	s.undo = append(s.undo, func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	until(s.t, "the NFS server", func() error {
		return exec.CommandContext(s.t.Context(), "rpcinfo", "-n", "2049", "-t", "127.0.0.1", "nfs", "4").Run()
	})
	s.nodes[0].run("sauh storage add nfs nas --client kernel --export /export --server " + clusterNetwork + "1")
}
