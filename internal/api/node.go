package api

import (
	"context"
	"crypto/x509"
	"io"
	"net/netip"

	"sauh.dev/sauh/internal/storage"
)

// GuardStatus is the state of a node's guard, the self-fencing daemon that freezes HA-managed guests when the node's
// lease expires. Epoch is a counter that rises each time the node is fenced.
type GuardStatus struct {
	Connected   bool     `json:"connected"`
	Epoch       uint64   `json:"epoch"`
	LeaseMS     int64    `json:"lease_ms"` // until the deadline; negative once it has passed
	Frozen      []string `json:"frozen,omitempty"`
	Watchdog    string   `json:"watchdog"`
	WatchdogSec int      `json:"watchdog_timeout_s,omitempty"`
}

// KSMStatus has a node's kernel same-page merging (KSM) counters.
type KSMStatus struct {
	Active bool  `json:"active"`
	Saved  int64 `json:"saved"` // bytes saved by sharing
	Kept   int64 `json:"kept"`  // bytes in shared pages
	Passes int64 `json:"passes"`
}

// Machine describes a node's hardware and kernel.
type Machine struct {
	CPUModel    string           `json:"processor"`
	MHz         string           `json:"mhz"`
	Sockets     int              `json:"sockets"`
	Cores       int              `json:"cores"` // per socket
	Load        []string         `json:"load"`  // load averages over 1, 5 and 15 minutes
	Kernel      string           `json:"kernel"`
	KernelBuild string           `json:"kernel_of"` // when and how the kernel was built
	EFI         bool             `json:"efi"`
	Root        storage.Capacity `json:"root"` // the file system of /
	Swap        storage.Capacity `json:"swap"`
}

// NodeInfo is a node's self-reported status.
type NodeInfo struct {
	Node          string      `json:"node"`
	UptimeSec     int64       `json:"uptime"`
	CPU           float64     `json:"cpu"`               // busy fraction of all cores since the previous request
	IOWait        float64     `json:"io_wait,omitempty"` // fraction of the same time that the cores waited for I/O
	CPUs          int         `json:"cpus"`
	MemoryTotal   int64       `json:"memory_total"` // bytes
	MemoryUsed    int64       `json:"memory_used"`
	KSM           KSMStatus   `json:"merging"`
	Version       string      `json:"version"`
	QEMU          string      `json:"qemu"`
	LXC           string      `json:"lxc,omitempty"` // its version; "" if it is not installed
	Accel         string      `json:"accel"`
	AccelReason   string      `json:"accel_reason,omitempty"`
	AgentPID      int         `json:"agent_pid"`
	Guard         GuardStatus `json:"guard"`
	ClusterMember bool        `json:"cluster_member"`
	// CPUFeatures are the compared CPU features that this node offers to guests, and CommonCPU those that every node
	// offers. A level is the highest Proxmox VE CPU model that these features cover, such as "x86-64-v3"; it is ""
	// below the lowest model.
	CPUFeatures []string `json:"cpu_features"`
	CPULevel    string   `json:"cpu_level"`
	CommonCPU   []string `json:"common_cpu,omitempty"`
	CommonLevel string   `json:"common_level,omitempty"`
	Machine     Machine  `json:"machine"`
	// Store describes the node's copy of the cluster's etcd. It is nil on a node that is not a cluster member.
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
	// Unavailable means that the agent (the per-node daemon) does not listen at URL.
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
	Filters   bool     // a VLAN-aware bridge
	Tag       int      // of a VLAN
	Parent    string
	Mode      string // of a bond
}

// HostSettings gives access to this node's host configuration, which Sauh changes only on request.
type HostSettings interface {
	// Interfaces are sorted by name.
	Interfaces(ctx context.Context) ([]Interface, error)
	// Resolver returns the node's DNS servers and search domain.
	Resolver() (servers []string, search string, err error)
	// SetResolver sets both atomically; an empty search means no domain.
	SetResolver(servers []string, search string) error
	// BlockDevices are the node's disks, sorted by path, each with its partitions.
	BlockDevices(ctx context.Context) ([]BlockDevice, error)
	// Certificate returns the certificate that the node serves on port 8006. CustomCertificate returns the custom
	// certificate, which is served to clients that request one of its names, or nil.
	Certificate() (*x509.Certificate, error)
	CustomCertificate() *x509.Certificate
	// SetCustomCertificate takes a PEM chain and key. An empty key keeps the current one.
	SetCustomCertificate(chain, key string) error
	RemoveCustomCertificate() error
}

// BlockDevice is a disk of a node, or a partition of one.
type BlockDevice struct {
	Path, Parent               string // Parent is a partition's disk
	Size                       int64  // bytes
	Model, Vendor, Serial, WWN string // "" is unknown
	Rotational, GPT            bool
	Mounted                    bool   // the device itself, not one of its partitions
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

// Terminal is a login session on a node.
type Terminal interface {
	io.ReadWriteCloser
	// Resize sets the window size, in characters.
	Resize(columns, rows uint16) error
}
