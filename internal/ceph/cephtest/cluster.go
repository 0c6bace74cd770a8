package cephtest

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"
	"uuid"

	"sauh.dev/sauh/internal/ceph"
)

// Node is a machine of the cluster.
type Node struct {
	Name    string
	Address netip.Addr // on the storage network; unique per node
	Dir     string     // absolute; holds the node's configuration, keys, logs and data
	OSDs    []OSD
}

// OSD is a disk of the cluster: a sparse file in its node's directory.
type OSD struct {
	ID   int    // unique in the cluster, from 0
	UUID string // globally unique
	Size int64  // bytes
}

// Cluster describes a Ceph cluster. All nodes use the same value.
type Cluster struct {
	FSID  string
	Nodes []Node
	// Mons is how many of the first nodes have a monitor and a manager: 1, 3 or 5.
	Mons int
	keys string // of all daemons and the admin
}

// New describes a cluster with new keys. It has no side effects.
func New(nodes []Node, mons int) Cluster {
	c := Cluster{FSID: uuid.New().String(), Nodes: nodes, Mons: mons}
	names := []string{"mon.", "client.admin"}
	for _, n := range c.monNodes() {
		names = append(names, "mgr."+n.Name)
	}
	for _, n := range nodes {
		for _, o := range n.OSDs {
			names = append(names, fmt.Sprintf("osd.%d", o.ID))
		}
	}
	c.keys = ceph.Keyring(names...)
	return c
}

func (c Cluster) monNodes() []Node { return c.Nodes[:c.Mons] }

// Conf is the path of a node's configuration, which clients on it use as well.
func (n Node) Conf() string { return filepath.Join(n.Dir, "ceph.conf") }

// Keyring is the path of a node's keys.
func (n Node) Keyring() string { return filepath.Join(n.Dir, "keyring") }

func (n Node) monmap() string { return filepath.Join(n.Dir, "monmap") }

// Text returns a node's ceph.conf: that of a small Sauh-managed cluster, but with all paths in the node's directory.
func (c Cluster) Text(n Node) string {
	size := min(3, len(c.Nodes)) // one replica on each of three nodes; the manager compares it with the number of OSDs
	network := netip.PrefixFrom(n.Address, 24).Masked()
	shared := ceph.Shared{FSID: c.FSID, Public: network, Private: network, Size: size, MinSize: size/2 + 1, Small: true}
	var mons []string
	for _, m := range c.monNodes() {
		mons = append(mons, ceph.MonAddress(m.Address))
	}
	// drop the first line, which marks the file as managed by Sauh
	_, text, _ := strings.Cut(string(ceph.SetMons([]byte(shared.Text()), mons)), "\n")
	own := "public_addr = " + n.Address.String() + "\nlog_file = " + n.Dir + "/$name.log\n"
	for section, lines := range map[string]string{
		"global": "keyring = " + n.Keyring() + "\nrun_dir = " + n.Dir + "\ncrash_dir = " + n.Dir +
			"/crash\nlog_to_stderr = false\n",
		"mon": own + "mon_data = " + n.Dir + "/mon.$id\n" +
			// with the shared keyring, monitors reject each other and never form a quorum
			"keyring = $mon_data/keyring\n" +
			fmt.Sprintf("mon_warn_on_pool_no_redundancy = %v\nmon_allow_pool_size_one = %v\n", size > 1, size == 1) +
			"osd_pool_default_pg_autoscale_mode = off\n", // avoids HEALTH_WARN about the number of PGs
		"mgr": own + "mgr_data = " + n.Dir + "/mgr.$id\nmgr_initial_modules =\n",
		"osd": own + "cluster_addr = " + n.Address.String() + "\nosd_data = " + n.Dir + "/osd.$id\n" +
			// otherwise all OSDs on this machine are one host, and three replicas cannot be placed
			"crush_location = root=default host=" + n.Name + "\n",
	} {
		text = strings.Replace(text, "["+section+"]\n", "["+section+"]\n"+lines, 1)
	}
	return text
}

// Daemon is one process of a node.
type Daemon struct {
	Kind string // "mon", "mgr" or "osd"
	ID   string
	node Node
	osd  OSD
}

// Name returns Ceph's name for the daemon, such as "osd.0".
func (d Daemon) Name() string { return d.Kind + "." + d.ID }

// Dir returns the daemon's data directory.
func (d Daemon) Dir() string { return filepath.Join(d.node.Dir, d.Name()) }

func (n Node) pythonPath() string { return filepath.Join(n.Dir, "python") }

// Daemons returns a node's daemons in start order.
func (c Cluster) Daemons(n Node) []Daemon {
	var all []Daemon
	for _, m := range c.monNodes() {
		if m.Name == n.Name {
			all = append(all, Daemon{Kind: "mon", ID: n.Name, node: n}, Daemon{Kind: "mgr", ID: n.Name, node: n})
		}
	}
	for _, o := range n.OSDs {
		all = append(all, Daemon{Kind: "osd", ID: strconv.Itoa(o.ID), node: n, osd: o})
	}
	return all
}

// Run returns the command that runs the daemon in the foreground.
func (d Daemon) Run() []string {
	return []string{"env", "PYTHONPATH=" + d.node.pythonPath(), "ceph-" + d.Kind, "-f", "-i", d.ID, "-c", d.node.Conf()}
}

// Create returns the command that initializes the daemon's data directory, or nil if none is needed.
func (d Daemon) Create() []string {
	argv := []string{"ceph-" + d.Kind, "--mkfs", "-i", d.ID, "-c", d.node.Conf()}
	switch {
	case d.Kind == "mon":
		return append(argv, "--monmap", d.node.monmap(), "--keyring", d.node.Keyring())
	case d.Kind == "mgr":
		return nil
	}
	return append(argv, "--bluestore-block-create", "true", "--bluestore-block-size", strconv.FormatInt(d.osd.Size, 10),
		"--osd-uuid", d.osd.UUID, "--no-mon-config") // otherwise it waits for a quorum
}

// monmapCommand returns the command that creates the initial monitor map.
func (c Cluster) monmapCommand(path string) []string {
	argv := []string{"monmaptool", "--create", "--clobber", "--enable-all-features", "--fsid", c.FSID}
	for _, n := range c.monNodes() {
		argv = append(argv, "--addv", n.Name, ceph.MonAddress(n.Address))
	}
	return append(argv, path)
}
