package qemu

import (
	"fmt"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
)

// Binary is the program that is run, looked up in PATH.
const Binary = "qemu-system-x86_64"

// Names of the accelerators.
const (
	KVM = "kvm"
	TCG = "tcg"
)

// Spec is all that a QEMU process of a guest is made from. It is pure data:
// paths are absolute, names resolved, nothing is looked up any more.
type Spec struct {
	VMID model.VMID `json:"vmid"`
	Name string     `json:"name"`
	// RunDir is the directory of sockets, pidfile and logs, "/run/sauh/qemu".
	RunDir string `json:"run_dir"`
	// User is the user that the process runs as, model.VMID.User; 0 for root, as whom older versions started guests. Such a
	// guest stays root's through migrations too, until it is switched off and on: its args may name files that only root can open.
	User uint32 `json:"user,omitempty"`
	// Accel is KVM or TCG.
	Accel string `json:"accel"`
	// Machine is a versioned machine type and the layout of devices, "pc-i440fx-10.0+sauh1"; see Relocate.
	Machine string `json:"machine"`
	NoACPI  bool   `json:"no_acpi,omitempty"`
	// MachineOptions are further pairs of -machine, "hpet=off".
	MachineOptions []string `json:"machine_options,omitempty"`
	// Globals set properties of devices that the machine has by itself, "PIIX4_PM.disable_s3=1".
	Globals []string `json:"globals,omitempty"`
	// Firmware is the file of a UEFI firmware's code, "" for the BIOS. Its variables are on the disk efidisk0, and forgotten without one.
	Firmware string `json:"firmware,omitempty"`
	// RTC is how the clock starts and runs, "base=localtime"; "" is now in UTC.
	RTC string `json:"rtc,omitempty"`
	// CPU is QEMU's -cpu, flags included.
	CPU     string `json:"cpu"`
	Sockets int    `json:"sockets"`
	Cores   int    `json:"cores"` // per socket
	// VCPUs is how many processors are there, 0 for all.
	VCPUs int `json:"vcpus,omitempty"`
	// PluggedCPUs says that all of them but the first are devices, which can be plugged in and out.
	PluggedCPUs bool  `json:"plugged_cpus,omitempty"`
	MemoryMiB   int64 `json:"memory_mib"`
	// MaxMemoryMiB is how much memory the machine can grow to; 0 says that its memory is not made of modules.
	MaxMemoryMiB int64 `json:"max_memory_mib,omitempty"`
	// CPULimit is how many processors' time the guest may use, 0 for no limit; CPUUnits its weight against other guests, 0 for the
	// usual one; Affinity the node's processors that it runs on, nil for all. Whoever starts it gives them to its cgroup and process.
	CPULimit float64 `json:"cpu_limit,omitempty"`
	CPUUnits int64   `json:"cpu_units,omitempty"`
	Affinity []int   `json:"affinity,omitempty"`
	// HugePagesMiB is the size of the pages that the memory is made of, 0 for ordinary ones.
	HugePagesMiB int64 `json:"huge_pages_mib,omitempty"`
	// NUMA are the parts that processors and memory are divided into, none for one.
	NUMA []NUMANode `json:"numa,omitempty"`
	// UUID is the machine's identity in SMBIOS, "" for none.
	UUID string `json:"uuid,omitempty"`
	// SMBIOS are further fields of SMBIOS type 1, "manufacturer=…".
	SMBIOS  []string `json:"smbios,omitempty"`
	VMGenID string   `json:"vmgenid,omitempty"`
	Disks   []Disk   `json:"disks,omitempty"`
	// SCSIController is what carries scsi disks, as scsihw says; "" in the first layouts without any.
	SCSIController string `json:"scsi_controller,omitempty"`
	NICs           []NIC  `json:"nics,omitempty"`
	// NoVhost has QEMU process the packets of virtio NICs under KVM; see fitVhost.
	NoVhost bool `json:"no_vhost,omitempty"`
	// Serials are the serial ports by number: "socket", or a device of the host.
	Serials []string `json:"serials"`
	// GuestAgent adds the port of the QEMU guest agent; AgentISA makes it a serial port and no virtio device.
	GuestAgent bool `json:"guest_agent,omitempty"`
	AgentISA   bool `json:"agent_isa,omitempty"`
	// IOMMU is the device that translates the others' addresses, nil for none.
	IOMMU Argument `json:"iommu,omitempty"`
	// Devices are those that need nothing of the node: a display, a watchdog. They move with the guest as they are.
	Devices []Part `json:"devices,omitempty"`
	// Display says that one of them shows a picture.
	Display bool `json:"display,omitempty"`
	// SPICE says that the display is of a type for which SPICE is offered. ServesSPICE says that this process has a
	// SPICE server; Start decides that on each node. The guest sees neither.
	SPICE       bool `json:"spice,omitempty"`
	ServesSPICE bool `json:"serves_spice,omitempty"`
	// Keyboard is the layout of the display's keyboard, "" for the one of the United States.
	Keyboard string `json:"keyboard,omitempty"`
	// Actions are what QEMU does on events, "watchdog=pause", beside what the layout says.
	Actions []string `json:"actions,omitempty"`
	// CloudInit is what the guest's cloud-init was told: the keys that its drive was made from. See core/cloudinit.
	CloudInit map[string]string `json:"cloud_init,omitempty"`
	// Extra are further arguments, the key args, appended last.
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
	// Notes are sentences for whoever starts the guest: what it has not got although its configuration asks for it.
	Notes []string `json:"-"`
}

// NUMANode is a part of the processors with its memory.
type NUMANode struct {
	CPUs      []string `json:"cpus"` // "0-3"
	MemoryMiB int64    `json:"memory_mib"`
	// HostNodes are the node's own parts that the memory is taken from, nil for any, and Policy how strictly.
	HostNodes []int  `json:"host_nodes,omitempty"`
	Policy    string `json:"policy,omitempty"`
}

// Disk is one disk.
type Disk struct {
	ID string `json:"id"` // "virtio0", "scsi1", "efidisk0"
	// Volume is as it stands in the file; "none" is a CD drive without a medium.
	Volume string         `json:"volume"`
	Path   string         `json:"path"`
	Format storage.Format `json:"format"`
	// Names tells the names of the disk's block nodes from those of another image of it that is open, too: "" or "b". See Process.BeginMove.
	Names string `json:"names,omitempty"`
	// StaleLength means that the image was opened while the source of a migration could still extend it. The guest
	// cannot run before Process.RefreshImages.
	StaleLength bool `json:"stale_length,omitempty"`
	// TPM is the version of the TPM whose state the disk tpmstate0 has, "v1.2" or "v2.0"; "" for every other disk.
	TPM string `json:"tpm,omitempty"`
	// Served says that a storage daemon writes that state for the TPM, so that it can be replicated; see [TPMDaemon].
	Served bool `json:"served,omitempty"`
	// Bytes is the size of what the guest sees of a longer image, 0 for all of it.
	Bytes int64 `json:"bytes,omitempty"`
	// Direct bypasses the page cache of this node (O_DIRECT). Where the file system cannot
	// do that it is false, and a flush by the guest still reaches the disk.
	Direct bool `json:"direct"`
	// AIO is how QEMU talks to the file: "native" (with Direct alone), "io_uring", or "" for threads, which work everywhere.
	AIO string `json:"aio,omitempty"`
	// WriteThrough tells the guest that there is no write cache and flushes after each write.
	WriteThrough bool `json:"write_through,omitempty"`
	// NoFlush ignores the guest's flushes: what was written is lost with the node's power.
	NoFlush bool `json:"no_flush,omitempty"`
	Discard bool `json:"discard,omitempty"`
	// DetectZeroes is "on" or "unmap": zeroes that the guest writes take no room.
	DetectZeroes string `json:"detect_zeroes,omitempty"`
	ReadOnly     bool   `json:"read_only,omitempty"`
	CDROM        bool   `json:"cdrom,omitempty"`
	// NoTray says that a CD given by its path is a block device but no optical drive.
	NoTray bool `json:"no_tray,omitempty"`
	// IOThread gives the disk, or its controller, a thread of its own.
	IOThread bool `json:"io_thread,omitempty"`
	// Queues of the disk's own SCSI controller, 0 leaves it to QEMU.
	Queues int `json:"queues,omitempty"`
	// Passthrough hands a SCSI device of the node to the guest as it is.
	Passthrough bool `json:"passthrough,omitempty"`
	// SSD shows the guest a disk that does not turn.
	SSD bool `json:"ssd,omitempty"`
	// What the disk says of itself, "" for QEMU's own words. WWN is "0x" and 16 digits.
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
	// Limits hold the disk to a speed; see Throttle.
	Limits pveconf.Limits `json:"limits,omitzero"`
	// BootIndex is the place in the boot order, 0 for none.
	BootIndex int `json:"boot_index,omitempty"`
}

// NIC is one network card.
type NIC struct {
	ID     string `json:"id"`     // "net0"
	Device string `json:"device"` // QEMU's device, "virtio-net-pci"
	MAC    string `json:"mac"`
	// Bridge is where the tap belongs; "" gives the guest QEMU's own user network.
	Bridge string `json:"bridge,omitempty"`
	// Isolated connects a NIC without a bridge to nothing: its link is up, and QEMU drops what it sends.
	Isolated bool `json:"isolated,omitempty"`
	// Tap is the interface, which exists and is a port of Bridge before Start.
	Tap string `json:"tap,omitempty"`
	// MTU is what a virtio card tells the guest, and the tap's; 0 leaves both alone.
	MTU int `json:"mtu,omitempty"`
	// Tag is the VLAN that the card is in, 0 for the bridge's untagged network; Trunks are those that pass through with their tags.
	Tag    int             `json:"tag,omitempty"`
	Trunks []pveconf.Range `json:"trunks,omitempty"`
	// RateBytes is how many bytes a second pass in each direction, 0 for no limit.
	RateBytes int64 `json:"rate_bytes,omitempty"`
	// Queues of a virtio card, 0 is one.
	Queues int `json:"queues,omitempty"`
	// LinkDown has the card's cable unplugged; see Link.
	LinkDown  bool `json:"link_down,omitempty"`
	BootIndex int  `json:"boot_index,omitempty"`
}

// TapName names the tap of card net<n>, as Proxmox VE does: "tap100i0".
func TapName(id model.VMID, n int) string { return fmt.Sprintf("tap%di%d", id, n) }

// Files below the run directory, each "<vmid>.<suffix>".
const (
	suffixQMP   = "qmp"  // the agent's monitor
	suffixSpare = "qmp2" // a monitor for people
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

// SpareSocket is the path of a second monitor, for people and tests.
func (s Spec) SpareSocket() string { return runFile(s.RunDir, s.VMID, suffixSpare) }

// SerialSocket is the path of the socket of serial port n.
func (s Spec) SerialSocket(n int) string {
	return runFile(s.RunDir, s.VMID, fmt.Sprintf("serial%d", n))
}

// AgentSocket is the path of the guest agent's port, which is there with GuestAgent.
func (s Spec) AgentSocket() string { return runFile(s.RunDir, s.VMID, suffixAgent) }

// NBDSocket is where QEMU serves the disks during a backup or a clone.
func (s Spec) NBDSocket() string { return runFile(s.RunDir, s.VMID, suffixNBD) }

// DisplaySocket is where the display speaks VNC, which is there with Display.
func (s Spec) DisplaySocket() string { return runFile(s.RunDir, s.VMID, suffixVNC) }

// SerialLog is the file that keeps what serial port n printed since the start, or the end of that: see [Process.TrimLogs].
func (s Spec) SerialLog(n int) string { return s.SerialSocket(n) + ".log" }
