package nodeconfig

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/sys"
)

// Config is /etc/sauh/agent.json, written by an administrator or an installer.
type Config struct {
	// Node is the name under which this machine creates or joins a cluster; "" takes the host's name.
	Node string `json:"node"`
	// Mgmt and Cluster are this machine's addresses in its two networks.
	Mgmt    string `json:"mgmt"`
	Cluster string `json:"cluster"`
	// Bridge is the bridge that guests use when their configuration names none.
	Bridge string `json:"bridge"`
	// Mounts are the directories at which the cluster configuration is mounted. If the key is absent, the default
	// applies; an empty list disables the mount.
	Mounts []string `json:"mounts"`
	// WebURL is where browsers reach this node, if not at port 8006 of Mgmt. The other nodes' web UIs link to it.
	WebURL string `json:"web_url"`
	// LocalStorage is the directory of the storage "local" in a cluster that this node creates; "" for no such storage.
	LocalStorage string `json:"local_storage"`
	// StoreQuotaMiB is the size at which this node's copy of the configuration store (etcd) refuses writes; 0 means
	// 1024.
	StoreQuotaMiB int64 `json:"store_quota_mib,omitempty"`
	// Lab marks a node of the simulated cluster that `make up` starts. There, `sauh doctor` reports the features that a
	// lab always lacks as notes instead of problems.
	Lab bool `json:"lab,omitempty"`
	// UnknownKeys are the file's other keys, which have no effect.
	UnknownKeys []string `json:"-"`
}

// The smallest quota holds a few of the largest transactions, and the largest is the most that etcd recommends.
const minStoreQuotaMiB, maxStoreQuotaMiB = 16, 8192

// Paths holds the locations of the agent's files. Only tests use anything but DefaultPaths.
type Paths struct {
	Config     string // agent.json
	State      string // certificates, the store's data, tasks
	Run        string // sockets and pid files
	CgroupRoot string // mount point of cgroup v2
	Files      string // default mount point of the cluster configuration; "" for none
	VZDump     string // the node's defaults for backups; "" for none
	// PVEFiles is a second mount point, used unless agent.json sets the mounts or the directory is in use. Only the
	// service of an installed node sets it, to /etc/pve.
	PVEFiles string
	// AgettyReload is the file whose change makes agetty read the console banner again; "" for none.
	AgettyReload string
}

// DefaultPaths returns the paths on a node.
func DefaultPaths() Paths {
	return Paths{
		Config: "/etc/sauh/agent.json", State: "/var/lib/sauh", Run: "/run/sauh", CgroupRoot: "/sys/fs/cgroup",
		Files: "/etc/sauh/cluster", VZDump: "/etc/vzdump.conf", AgettyReload: "/run/agetty.reload",
	}
}

// APISocket is the agent's local socket.
func (p Paths) APISocket() string { return filepath.Join(p.Run, "api.sock") }

// GuardSocket is the socket of the guard, the node's self-fencing daemon.
func (p Paths) GuardSocket() string { return filepath.Join(p.Run, "guard.sock") }

// QEMURun is the directory of the guests' sockets, logs and state files.
func (p Paths) QEMURun() string { return filepath.Join(p.Run, "qemu") }

// LXCRun is the directory of the containers' runtime files. It is not below Run, because a container's root user must
// be able to traverse it.
func (p Paths) LXCRun() string { return filepath.Clean(p.Run) + "-lxc" }

// NetworkRun has the files of the guest networks' DHCP servers, which do not run as root.
func (p Paths) NetworkRun() string { return filepath.Clean(p.Run) + "-net" }

// ContainerRoot is where a container's file tree is mounted on request. On a node, it is Proxmox VE's
// /var/lib/lxc/ID/rootfs.
func (p Paths) ContainerRoot(id model.VMID) string {
	return filepath.Join(filepath.Dir(p.State), "lxc", id.String(), "rootfs")
}

// MountLocks has a file for each container on which this node has set `lock: mounted`.
func (p Paths) MountLocks() string { return filepath.Join(p.State, "mounted") }

// Mounts is the directory that records which NFS exports the agent has mounted.
func (p Paths) Mounts() string { return filepath.Join(p.Run, "mounts") }

// ShutdownState is the file that records a node shutdown in progress.
func (p Paths) ShutdownState() string { return filepath.Join(p.Run, "ending.json") }

// SyncRun has the sockets of synchronous replication. It is beside Run and not in it, because the Unix users that
// guests run as must reach the sockets.
func (p Paths) SyncRun() string { return filepath.Clean(p.Run) + "-sync" }

// SyncReplicas has the files that mark volumes as synchronous replicas.
func (p Paths) SyncReplicas() string { return filepath.Join(p.State, "replicas") }

// GuestsCgroup is the parent cgroup of all guests.
func (p Paths) GuestsCgroup() string { return guard.GuestsDir(p.CgroupRoot) }

// CgroupOf is a guest's cgroup.
func (p Paths) CgroupOf(id string) string { return filepath.Join(p.GuestsCgroup(), id) }

// Membership is the file that records the node's cluster.
func (p Paths) Membership() string { return filepath.Join(p.State, "member.json") }

// FormerMembership is the file that records how the last membership ended.
func (p Paths) FormerMembership() string { return filepath.Join(p.State, "former") }

// Logouts is the file of the logouts that the store does not have yet.
func (p Paths) Logouts() string { return filepath.Join(p.State, "logouts.json") }

// StoreData is the store's data directory.
func (p Paths) StoreData() string { return filepath.Join(p.State, "etcd") }

// Nodes is the file with the other nodes' addresses, which a node without an etcd member needs to reach the store.
func (p Paths) Nodes() string { return filepath.Join(p.State, "nodes.json") }

// Tasks is the directory of task logs.
func (p Paths) Tasks() string { return filepath.Join(p.State, "tasks") }

// Histories is the directory of metrics histories.
func (p Paths) Histories() string { return filepath.Join(p.State, "rrd") }

// Leftovers is the directory that lists the volumes which migrations may have left behind.
func (p Paths) Leftovers() string { return filepath.Join(p.State, "leftovers") }

// Destroys is the directory that records the destroy tasks which have not finished.
func (p Paths) Destroys() string { return filepath.Join(p.State, "destroys") }

// NewVolumes is the directory of the records of volumes that their guest's configuration does not name yet.
func (p Paths) NewVolumes() string { return filepath.Join(p.State, "new-volumes") }

// Scratch is the directory of the scratch images of backups and live clones.
func (p Paths) Scratch() string { return filepath.Join(p.State, "scratch") }

// LocalFiles is the directory of temporary files created in the mounted configuration.
func (p Paths) LocalFiles() string { return filepath.Join(p.State, "files") }

// CACert is the cluster's CA certificate.
func (p Paths) CACert() string { return filepath.Join(p.State, "certs", "ca.pem") }

// NodeCert is the node's certificate, issued by the cluster's CA.
func (p Paths) NodeCert() string { return filepath.Join(p.State, "certs", "node.pem") }

// OwnCert is the custom certificate that an administrator may install.
func (p Paths) OwnCert() string { return filepath.Join(p.State, "certs", "own.pem") }

// NodeKey is the private key of NodeCert.
func (p Paths) NodeKey() string { return filepath.Join(p.State, "certs", "node.key") }

// StandaloneCert is the self-signed certificate of a node without a cluster. It outlasts memberships.
func (p Paths) StandaloneCert() string { return filepath.Join(p.State, "standalone.pem") }

// StandaloneKey is the private key of StandaloneCert.
func (p Paths) StandaloneKey() string { return filepath.Join(p.State, "standalone.key") }

// Banner is the text for the console's login prompt.
func (p Paths) Banner() string { return filepath.Join(p.Run, "issue") }

// Membership is what a node needs to reconnect to its cluster. It is written last when the node creates or joins a
// cluster, and removed first when it leaves.
type Membership struct {
	Node     model.Node          `json:"node"`
	Cluster  model.Cluster       `json:"cluster"`
	Initial  map[string][]string `json:"initial"` // initial peer URLs by node name
	Existing bool                `json:"existing"`
}

// LoadConfig reads and validates agent.json.
func LoadConfig(path string) (Config, error) {
	var c Config
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return c, fmt.Errorf("configuration file %s does not exist; run `sauh init`, or create it with {\"node\": "+
			"\"n1\", \"mgmt\": \"ADDRESS\", \"cluster\": \"ADDRESS\", \"bridge\": \"vmbr0\"}", path)
	}
	if err != nil {
		return c, fmt.Errorf("read configuration: %w", err)
	}
	if err := Unmarshal(data, &c); err != nil {
		return c, fmt.Errorf("%s: %w", path, err)
	}
	c.UnknownKeys = unknownKeys(data)
	if c.Node == "" {
		if c.Node, err = os.Hostname(); err != nil {
			return c, fmt.Errorf("get the hostname: %w", err)
		}
	}
	if c.Bridge == "" {
		c.Bridge = "vmbr0"
	}
	for _, dir := range c.Mounts {
		if !filepath.IsAbs(dir) || filepath.Clean(dir) != dir || dir == "/" {
			return c, fmt.Errorf("%s: mounts: %q is not an absolute directory path, such as /etc/pve", path, dir)
		}
	}
	if dir := c.LocalStorage; dir != "" && !IsStoragePath(dir) {
		return c, fmt.Errorf("%s: local_storage: %q is not an absolute path without spaces, such as /var/lib/vz",
			path, dir)
	}
	if c.WebURL = strings.TrimSuffix(c.WebURL, "/"); c.WebURL != "" {
		if u, err := url.Parse(c.WebURL); err != nil || u.Hostname() == "" || c.WebURL != "https://"+u.Host {
			return c, fmt.Errorf("%s: web_url: %q is not an address such as https://n1.example.com:8006",
				path, c.WebURL)
		}
	}
	if q := c.StoreQuotaMiB; q != 0 && (q < minStoreQuotaMiB || q > maxStoreQuotaMiB) {
		return c, fmt.Errorf("%s: store_quota_mib: %d is not between %d and %d",
			path, q, minStoreQuotaMiB, maxStoreQuotaMiB)
	}
	if err := model.ValidateNodeName(c.Node); err != nil {
		return c, fmt.Errorf("%s: %w", path, err)
	}
	for name, addr := range map[string]string{"mgmt": c.Mgmt, "cluster": c.Cluster} {
		if _, err := netip.ParseAddr(addr); err != nil {
			return c, fmt.Errorf("%s: %s: %q is not an IP address", path, name, addr)
		}
	}
	return c, nil
}

// IsStoragePath reports whether dir is valid as LocalStorage.
func IsStoragePath(dir string) bool {
	return filepath.IsAbs(dir) && filepath.Clean(dir) == dir && dir != "/" &&
		!strings.ContainsFunc(dir, func(r rune) bool { return !unicode.IsGraphic(r) || unicode.IsSpace(r) })
}

// InitialStorages returns the sections of storage.cfg with which a cluster that this node creates begins.
func (c Config) InitialStorages() []string {
	if c.LocalStorage == "" {
		return nil
	}
	const content = "backup,images,import,iso,rootdir,snippets,vztmpl"
	return []string{"dir: local\n\tpath " + c.LocalStorage + "\n\tcontent " + content + "\n"}
}

// LoadMembership returns nil when this node belongs to no cluster.
func LoadMembership(path string) (*Membership, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read membership: %w", err)
	}
	m := &Membership{}
	if err := json.Unmarshal(data, m); err != nil {
		return nil, fmt.Errorf("read membership %s: %w", path, err)
	}
	return m, nil
}

// SaveJSON writes v to a file atomically.
func SaveJSON(path string, v any) error {
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	return sys.WriteFile(path, append(data, '\n'))
}
