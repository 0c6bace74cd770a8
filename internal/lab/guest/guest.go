// Package guest is the probe guest, the program that the lab's virtual machines run. It is the init of a guest that
// boots Debian's kernel from its own disk. It serves what probes measure from outside: ICMP and UDP echo, a
// constant-bit-rate stream, large files with known hashes, a configurable memory dirty rate, a guest agent, and the
// ledger. The ledger is a log for write verification: its records are acknowledged only once they are on disk, and are
// read back later to detect lost writes. The guest can also inject faults: an unresponsive guest agent, a kernel panic
// and a hang.
//
// It is not for production and has no access control.
//
// Invariant: the guest needs only its own disk. Its address is stored in a block of that disk ([Config]), so it is the
// same after a restart on another node. Start reading at [Run] and [Config].
package guest

// Layout of the guest's disk, in bytes, shared by the image builder and the guest.
const (
	// ConfigOffset is the offset of the block from EncodeConfig, before the first partition.
	ConfigOffset = 512 << 10
	// ConfigSize is its length.
	ConfigSize = 4 << 10
	// BootOffset and BootSize are the first partition: FAT with loader, kernel and initramfs.
	BootOffset = 1 << 20
	BootSize   = 31 << 20
	// LedgerOffset and LedgerSize are the second partition: 196,608 records, half an hour at 100 a second.
	LedgerOffset = 32 << 20
	LedgerSize   = 96 << 20
	// DiskSize is the whole disk.
	DiskSize = LedgerOffset + LedgerSize
)

// The guest's ports.
const (
	EchoPort = 7 // UDP echo
	// /stream, /video, /file, /hash, /dirty, /disk, /blocks, /cd, /stats, and the faults /agent, /panic, /hang
	HTTPPort   = 80
	LedgerPort = 7000 // TCP: see the ledger's protocol in DESIGN.md
	VideoPort  = 7001 // UDP: the source port of the video
)

// ReadyPrefix begins the serial console line that marks the end of a boot. The host name and address follow.
const ReadyPrefix = "sauh-guest ready"
