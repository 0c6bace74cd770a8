package place

import (
	"cmp"
	"fmt"
)

// Memory limits the total configured memory of a node's running guests, regardless of their actual usage. The zero
// value allows all of the machine's memory.
type Memory struct {
	// ReserveMiB is the memory of each node that is not available to guests.
	ReserveMiB int64
	// Percent is the share of the rest that guests may have configured. 0 means 100, and more overcommits. [Unbounded]
	// disables the limit, as in Proxmox VE.
	Percent int
}

// Unbounded as Percent disables the memory limit.
const Unbounded = -1

// DefaultMemory returns the default policy. The reserve is for Sauh's daemons, etcd and the kernel.
func DefaultMemory() Memory { return Memory{ReserveMiB: 1024, Percent: 100} }

// FreeMiB returns the memory still available to guests, given the node's total and its guests' configured memory. It
// can be negative.
func (m Memory) FreeMiB(total, configured int64) int64 {
	return (total-m.ReserveMiB)*int64(cmp.Or(m.Percent, 100))/100 - configured
}

// Allows reports whether another guest with need MiB fits on the node.
func (m Memory) Allows(total, configured, need int64) bool {
	return m.Percent == Unbounded || need <= m.FreeMiB(total, configured)
}

// Refusal explains why a guest with need MiB does not fit on the node: "n2 has 512 MiB free …".
func (m Memory) Refusal(node string, total, configured, need int64) string {
	over := ""
	if m.Percent > 100 {
		over = fmt.Sprintf(", overcommit %d %%", m.Percent)
	}
	return fmt.Sprintf(
		"%s has %d MiB free of %d MiB (%d MiB configured, %d MiB reserved%s), but the guest needs %d MiB",
		node, max(m.FreeMiB(total, configured), 0), total, configured, m.ReserveMiB, over, need)
}
