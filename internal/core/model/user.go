package model

// firstGuestUser keeps guests' UIDs apart from those of people, services and containers. The VMID is readable in the
// UID: 1100000100 is guest 100. All UIDs fit into 31 bits, because file systems and servers handle larger ones
// inconsistently.
const firstGuestUser = 1_100_000_000

// GuestsGroup is the group of all guest processes, for shared devices such as /dev/kvm.
const GuestsGroup uint32 = firstGuestUser

// User returns the UID and GID that run the guest's process and own its disks. It is the same on every node, since
// nodes share disks, and needs no entry in /etc/passwd.
func (id VMID) User() uint32 { return firstGuestUser + uint32(id) }
