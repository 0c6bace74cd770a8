package api

import (
	"context"
	"crypto/x509"
	"io"
	"net/netip"

	"sauh.dev/sauh/internal/storage"
)

// GuardStatus is what a node knows of its own fencing guard.
type GuardStatus struct {
	Connected   bool     `json:"connected"`
	Epoch       uint64   `json:"epoch"`
	LeaseMS     int64    `json:"lease_ms"` // until the deadline; negative when it passed
	Frozen      []string `json:"frozen,omitempty"`
	Watchdog    string   `json:"watchdog"`
	WatchdogSec int      `json:"watchdog_timeout_s,omitempty"`
}

// Merging is what a node's kernel tells of equal pages that guests have and that it keeps once (KSM).
type Merging struct {
	Active bool  `json:"active"`
	Saved  int64 `json:"saved"` // bytes that would be needed more
	Kept   int64 `json:"kept"`  // bytes that stand for them
	Passes int64 `json:"passes"`
}

// Machine is what a node runs on.
type Machine struct {
	Processor string           `json:"processor"` // its model
	MHz       string           `json:"mhz"`
	Sockets   int              `json:"sockets"`
	Cores     int              `json:"cores"` // of each socket
	Load      []string         `json:"load"`  // processes that run or wait, averages of 1, 5 and 15 minutes
	Kernel    string           `json:"kernel"`
	KernelOf  string           `json:"kernel_of"` // when and how the kernel was built
	EFI       bool             `json:"efi"`
	Root      storage.Capacity `json:"root"` // the file system of /
	Swap      storage.Capacity `json:"swap"`
}

// NodeInfo is what a node measures of itself.
type NodeInfo struct {
	Node          string      `json:"node"`
	UptimeSec     int64       `json:"uptime"`
	CPU           float64     `json:"cpu"`               // fraction of all cores busy since the last question
	IOWait        float64     `json:"io_wait,omitempty"` // fraction of the same time that the cores waited for I/O
	CPUs          int         `json:"cpus"`
	MemoryTotal   int64       `json:"memory_total"` // bytes
	MemoryUsed    int64       `json:"memory_used"`
	Merging       Merging     `json:"merging"`
	Version       string      `json:"version"`
	QEMU          string      `json:"qemu"`
	LXC           string      `json:"lxc,omitempty"` // its version; "" if it is not installed
	Accel         string      `json:"accel"`
	AccelReason   string      `json:"accel_reason,omitempty"`
	AgentPID      int         `json:"agent_pid"`
	Guard         GuardStatus `json:"guard"`
	ClusterMember bool        `json:"cluster_member"`
	// CPUFeatures are what guests can have here of those that nodes compare, CommonCPU what they can have on every node. A level is the
	// highest model of Proxmox VE's with which they have all of it, "x86-64-v3" say; "" for less than the least.
	CPUFeatures []string `json:"cpu_features"`
	CPULevel    string   `json:"cpu_level"`
	CommonCPU   []string `json:"common_cpu,omitempty"`
	CommonLevel string   `json:"common_level,omitempty"`
	Machine     Machine  `json:"machine"`
	// Store is nil on a node that is not a cluster member.
	Store *StoreStatus `json:"store,omitempty"`
	// Standalone is set only on a node without a cluster.
	Standalone *StandaloneInfo `json:"standalone,omitempty"`
}

// StandaloneInfo describes a node without a cluster, and its web UI.
type StandaloneInfo struct {
	URL         string `json:"url"`
	Fingerprint string `json:"fingerprint"` // SHA-256 of the self-signed certificate, "AB:CD:…"
	// Former says how the last membership ended, such as "left cluster demo at TIME"; "" if there was none.
	Former string `json:"former,omitempty"`
	// Unavailable means that the agent does not listen at URL.
	Unavailable bool `json:"unavailable,omitempty"`
}

// Interface is a network interface of a node.
type Interface struct {
	Name      string
	Kind      string // "eth", "bridge", "bond" or "vlan"
	Up        bool
	MTU       int
	Addresses []netip.Prefix
	Leased    bool // by a DHCP server
	Gateways  []netip.Addr
	Ports     []string // of a bridge or a bond
	Filters   bool     // a bridge that keeps VLANs apart
	Tag       int      // of a VLAN
	Parent    string
	Mode      string // of a bond
}

// Surroundings are what a node finds around it and Sauh does not change by itself.
type Surroundings interface {
	// Interfaces are sorted by name.
	Interfaces(ctx context.Context) ([]Interface, error)
	// Resolver is whom the node asks for names, and the domain that it looks in first.
	Resolver() (servers []string, search string, err error)
	// SetResolver changes both at once; "" is no domain.
	SetResolver(servers []string, search string) error
	// BlockDevices are the node's disks, sorted by path, each with its partitions.
	BlockDevices(ctx context.Context) ([]BlockDevice, error)
	// Certificate is what the node shows at port 8006, and OwnCertificate what it shows there to who asks for it by a name that stands in that; nil for none.
	Certificate() (*x509.Certificate, error)
	OwnCertificate() *x509.Certificate
	// SetOwnCertificate takes a chain and a key as PEM; "" is the key that is there.
	SetOwnCertificate(chain, key string) error
	RemoveOwnCertificate() error
}

// BlockDevice is a disk of a node, or a partition of one.
type BlockDevice struct {
	Path, Parent               string // Parent is a partition's disk
	Size                       int64  // bytes
	Model, Vendor, Serial, WWN string // "" is unknown
	Rotates, GPT               bool
	Mounted                    bool   // itself, and not a partition of it
	Use                        string // what is on it, such as "LVM", "ext4" or "partitions"; "" for nothing
	Partitions                 []BlockDevice
}

// NodeConfig is this node's file nodes/NAME/config.
type NodeConfig interface {
	// NodeConfig returns the options, among them description, and the file's digest.
	NodeConfig() (options map[string]string, digest string, err error)
	// EditNodeConfig changes the description and the ACME options.
	EditNodeConfig(ctx context.Context, e Edit) error
}

// Terminal is a login at a node.
type Terminal interface {
	io.ReadWriteCloser
	// Resize tells the size of the window, in characters.
	Resize(columns, rows uint16) error
}
