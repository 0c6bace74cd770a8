package qemu

import (
	"fmt"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
)

// Binary is the name of the QEMU executable, which is looked up in PATH.
const Binary = "qemu-system-x86_64"

// Names of the accelerators.
const (
	KVM = "kvm"
	TCG = "tcg"
)

// Spec fully describes a guest's QEMU process. It is plain data: paths are absolute and names are resolved.
type Spec struct {
	VMID model.VMID `json:"vmid"`
	Name string     `json:"name"`
	// RunDir is the directory of sockets, pidfile and logs, "/run/sauh/qemu".
	RunDir string `json:"run_dir"`
	// User is the UID of the process, model.VMID.User, or 0 for a guest that an older version started as root. Such a
	// guest stays root across migrations until it is stopped and started, because its args may name files that only
	// root can open.
	User uint32 `json:"user,omitempty"`
	// Accel is KVM or TCG.
	Accel string `json:"accel"`
	// Machine is a versioned machine type and the layout of devices, "pc-i440fx-10.0+sauh1"; see Relocate.
	Machine string `json:"machine"`
	NoACPI  bool   `json:"no_acpi,omitempty"`
	// MachineOptions are additional -machine options, such as "hpet=off".
	MachineOptions []string `json:"machine_options,omitempty"`
	// Globals are -global properties, such as "PIIX4_PM.disable_s3=1".
	Globals []string `json:"globals,omitempty"`
	// Firmware is the path of the UEFI code, or "" for SeaBIOS. The UEFI variables are stored on efidisk0, and are
	// volatile without it.
	Firmware string `json:"firmware,omitempty"`
	// RTC is the value of -rtc, such as "base=localtime". The default is UTC.
	RTC string `json:"rtc,omitempty"`
	// CPU is QEMU's -cpu, flags included.
	CPU     string `json:"cpu"`
	Sockets int    `json:"sockets"`
	Cores   int    `json:"cores"` // per socket
	// VCPUs is the number of plugged vCPUs, or 0 for all.
	VCPUs int `json:"vcpus,omitempty"`
	// PluggedCPUs means that all vCPUs except the first are hotpluggable devices.
	PluggedCPUs bool  `json:"plugged_cpus,omitempty"`
	MemoryMiB   int64 `json:"memory_mib"`
	// MaxMemoryMiB is the limit for memory hotplug, or 0 without memory hotplug.
	MaxMemoryMiB int64 `json:"max_memory_mib,omitempty"`
	// CPULimit limits the guest's CPU time, in CPUs (0: no limit). CPUUnits is its weight relative to other guests (0:
	// default). Affinity lists the host CPUs that it runs on (nil: all). The caller of Start applies them to the cgroup
	// and the process.
	CPULimit float64 `json:"cpu_limit,omitempty"`
	CPUUnits int64   `json:"cpu_units,omitempty"`
	Affinity []int   `json:"affinity,omitempty"`
	// HugePagesMiB is the huge page size, or 0 for normal pages.
	HugePagesMiB int64 `json:"huge_pages_mib,omitempty"`
	// NUMA lists the guest's NUMA nodes. It is empty without NUMA.
	NUMA []NUMANode `json:"numa,omitempty"`
	// UUID is the machine's identity in SMBIOS, "" for none.
	UUID string `json:"uuid,omitempty"`
	// SMBIOS are further fields of SMBIOS type 1, "manufacturer=…".
	SMBIOS  []string `json:"smbios,omitempty"`
	VMGenID string   `json:"vmgenid,omitempty"`
	Disks   []Disk   `json:"disks,omitempty"`
	// IOUring means that the process may use io_uring. Start allows it only if a disk needs it.
	IOUring bool `json:"io_uring,omitempty"`
	// SCSIController is the value of scsihw. It is "" in the early layouts if there is no SCSI disk.
	SCSIController string `json:"scsi_controller,omitempty"`
	NICs           []NIC  `json:"nics,omitempty"`
	// NoVhost has QEMU process the packets of virtio NICs under KVM; see disableVhostIfUnusable.
	NoVhost bool `json:"no_vhost,omitempty"`
	// Serials are the serial ports by number: "socket", or a device of the host.
	Serials []string `json:"serials"`
	// GuestAgent adds the port of the QEMU guest agent; AgentISA makes it a serial port and no virtio device.
	GuestAgent bool `json:"guest_agent,omitempty"`
	AgentISA   bool `json:"agent_isa,omitempty"`
	// IOMMU is the virtual IOMMU device, or nil.
	IOMMU Argument `json:"iommu,omitempty"`
	// Devices are the devices that need no host resources, such as a display or a watchdog. They migrate unchanged.
	Devices []Part `json:"devices,omitempty"`
	// Display means that Devices includes a display adapter.
	Display bool `json:"display,omitempty"`
	// SPICE means that the display type supports SPICE. ServesSPICE means that this process has a SPICE server; Start
	// decides that on each node. Neither is visible to the guest.
	SPICE       bool `json:"spice,omitempty"`
	ServesSPICE bool `json:"serves_spice,omitempty"`
	// Keyboard is the display's keyboard layout, or "" for US English.
	Keyboard string `json:"keyboard,omitempty"`
	// Actions are -action options, such as "watchdog=pause", in addition to those of the layout.
	Actions []string `json:"actions,omitempty"`
	// CloudInit holds the configuration keys from which the guest's cloud-init drive was generated. See core/cloudinit.
	CloudInit map[string]string `json:"cloud_init,omitempty"`
	// Extra holds the arguments from the args option, which are appended last.
	Extra []string `json:"extra,omitempty"`
	// Booted is when a guest that has migrated live was started, in Unix seconds; 0 for any other.
	Booted int64 `json:"booted,omitempty"`
	// Incoming waits for a live migration (-incoming defer).
	Incoming bool `json:"incoming,omitempty"`
	// Paused starts without running the guest (-S); QMP cont runs it.
	Paused bool `json:"paused,omitempty"`
	// QEMU is the version for which workarounds are chosen; see ForQEMU. It is unknown for a process that an earlier
	// release started.
	QEMU qemubug.Version `json:"qemu,omitzero"`
	// Notes are messages for the start task about configured options that have no effect.
	Notes []string `json:"-"`
}

// NUMANode is a group of vCPUs with their memory.
type NUMANode struct {
	CPUs      []string `json:"cpus"` // "0-3"
	MemoryMiB int64    `json:"memory_mib"`
	// HostNodes are the host NUMA nodes that provide the memory, or nil for any. Policy is the allocation policy.
	HostNodes []int  `json:"host_nodes,omitempty"`
	Policy    string `json:"policy,omitempty"`
}

// Disk is one disk.
type Disk struct {
	ID string `json:"id"` // "virtio0", "scsi1", "efidisk0"
	// Volume is the volume as written in the configuration. "none" is an empty CD drive.
	Volume string         `json:"volume"`
	Path   string         `json:"path"`
	Format storage.Format `json:"format"`
	// NodeSuffix, "" or "b", distinguishes the disk's node names from those of a second open image. See
	// Process.BeginMove.
	NodeSuffix string `json:"names,omitempty"`
	// StaleLength means that the image was opened while the source of a migration could still extend it. The guest
	// cannot run before Process.RefreshImages.
	StaleLength bool `json:"stale_length,omitempty"`
	// TPM is the TPM version, "v1.2" or "v2.0", for tpmstate0, and "" for other disks.
	TPM string `json:"tpm,omitempty"`
	// ViaStorageDaemon means that qemu-storage-daemon writes the TPM state, so that it can be replicated; see
	// [TPMDaemon].
	ViaStorageDaemon bool `json:"served,omitempty"`
	// Bytes limits the guest-visible size of a larger image. 0 means no limit.
	Bytes int64 `json:"bytes,omitempty"`
	// Direct bypasses the host page cache (O_DIRECT). It is false if the file system does not support that; guest
	// flushes still reach the disk.
	Direct bool `json:"direct"`
	// AIO is the configured mode, "native" (requires Direct) or "io_uring". DefaultAIO is set instead if the choice is
	// left to Sauh, which makes it whenever it opens an image; see withAIO. Without either, QEMU uses its thread pool.
	AIO        string `json:"aio,omitempty"`
	DefaultAIO string `json:"default_aio,omitempty"`
	// WriteThrough tells the guest that there is no write cache and flushes after each write.
	WriteThrough bool `json:"write_through,omitempty"`
	// NoFlush ignores the guest's flushes, so a power loss on the node loses written data.
	NoFlush bool `json:"no_flush,omitempty"`
	Discard bool `json:"discard,omitempty"`
	// DetectZeroes is "on" or "unmap" if zeroes written by the guest should use no space.
	DetectZeroes string `json:"detect_zeroes,omitempty"`
	ReadOnly     bool   `json:"read_only,omitempty"`
	CDROM        bool   `json:"cdrom,omitempty"`
	// NoTray means that a CD given by path is a block device other than an optical drive.
	NoTray bool `json:"no_tray,omitempty"`
	// IOThread gives the disk, or its controller, a thread of its own.
	IOThread bool `json:"io_thread,omitempty"`
	// Queues is the queue count of the disk's own SCSI controller, or 0 for QEMU's default.
	Queues int `json:"queues,omitempty"`
	// Passthrough passes a host SCSI device through to the guest.
	Passthrough bool `json:"passthrough,omitempty"`
	// SSD presents the disk as non-rotational.
	SSD bool `json:"ssd,omitempty"`
	// The identity that the disk reports, or "" for QEMU's defaults. WWN is "0x" and 16 hex digits.
	Serial  string `json:"serial,omitempty"`
	Model   string `json:"model,omitempty"`
	Vendor  string `json:"vendor,omitempty"`
	Product string `json:"product,omitempty"`
	WWN     string `json:"wwn,omitempty"`
	// WError and RError are what happens on an I/O error.
	WError string `json:"werror"`
	RError string `json:"rerror"`
	// QEMU is Spec.QEMU. The other fields keep what the configuration asks for, so that a migration to a fixed version
	// restores it.
	QEMU qemubug.Version `json:"qemu,omitzero"`
	// Limits are the I/O limits; see Throttle.
	Limits pveconf.Limits `json:"limits,omitzero"`
	// BootIndex is the position in the boot order, or 0 for none.
	BootIndex int `json:"boot_index,omitempty"`
}

// NIC is a guest's network interface.
type NIC struct {
	ID     string `json:"id"`     // "net0"
	Device string `json:"device"` // QEMU's device, "virtio-net-pci"
	MAC    string `json:"mac"`
	// Bridge is the bridge of the tap, or "" for QEMU's user networking.
	Bridge string `json:"bridge,omitempty"`
	// Isolated connects a NIC without a bridge to nothing: its link is up, and QEMU drops what it sends.
	Isolated bool `json:"isolated,omitempty"`
	// Tap is the name of the tap, which must exist and be a port of Bridge before Start.
	Tap string `json:"tap,omitempty"`
	// MTU is the MTU of the tap, and the one that a virtio NIC advertises to the guest. 0 keeps the defaults.
	MTU int `json:"mtu,omitempty"`
	// Tag is the NIC's VLAN, or 0 for the bridge's untagged network. Trunks are the VLANs that pass through tagged.
	Tag    int             `json:"tag,omitempty"`
	Trunks []pveconf.Range `json:"trunks,omitempty"`
	// RateBytes is the rate limit in bytes per second for each direction, or 0 for none.
	RateBytes int64 `json:"rate_bytes,omitempty"`
	// Queues is the queue count of a virtio NIC, or 0 for the default; see Spec.NICQueues.
	Queues int `json:"queues,omitempty"`
	// LinkDown disconnects the link; see Link.
	LinkDown  bool `json:"link_down,omitempty"`
	BootIndex int  `json:"boot_index,omitempty"`
}

// TapName returns the name of the tap of net<n>, as in Proxmox VE: "tap100i0".
func TapName(id model.VMID, n int) string { return fmt.Sprintf("tap%di%d", id, n) }

// Files below the run directory, each "<vmid>.<suffix>".
const (
	suffixQMP   = "qmp"  // the Sauh node agent's monitor
	suffixSpare = "qmp2" // a monitor for manual use
	suffixAgent = "qga"
	suffixNBD   = "nbd"
	suffixVNC   = "vnc"
	suffixTPM   = "tpm"
	suffixState = "json"
	suffixLock  = "lock"
)

func runFile(runDir string, id model.VMID, suffix string) string {
	return filepath.Join(runDir, id.String()+"."+suffix)
}

// QMPSocket is the path of the monitor that the agent uses.
func (s Spec) QMPSocket() string { return runFile(s.RunDir, s.VMID, suffixQMP) }

// SpareSocket returns the path of a second monitor, for manual use and tests.
func (s Spec) SpareSocket() string { return runFile(s.RunDir, s.VMID, suffixSpare) }

// SerialSocket is the path of the socket of serial port n.
func (s Spec) SerialSocket(n int) string {
	return runFile(s.RunDir, s.VMID, fmt.Sprintf("serial%d", n))
}

// AgentSocket returns the path of the guest agent's socket, which exists if GuestAgent is set.
func (s Spec) AgentSocket() string { return runFile(s.RunDir, s.VMID, suffixAgent) }

// NBDSocket is where QEMU serves the disks during a backup or a clone.
func (s Spec) NBDSocket() string { return runFile(s.RunDir, s.VMID, suffixNBD) }

// DisplaySocket returns the path of the VNC socket, which exists if Display is set.
func (s Spec) DisplaySocket() string { return runFile(s.RunDir, s.VMID, suffixVNC) }

// SerialLog returns the path of the output log of serial port n. [Process.TrimLogs] drops its older part.
func (s Spec) SerialLog(n int) string { return s.SerialSocket(n) + ".log" }
