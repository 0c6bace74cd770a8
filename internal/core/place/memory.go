package place

import (
	"cmp"
	"fmt"
)

// Memory is the policy by which nodes give memory to guests: all that run on a node together may have so much configured as it says, whatever
// they use of it at the moment. The zero value lets them have all that the machine has.
type Memory struct {
	// ReserveMiB is the memory of each node that guests must not take.
	ReserveMiB int64
	// Percent is how much of the rest guests may have configured: 0 stands for 100, more lets them have memory that is not there, in the
	// hope that they do not all want it at once. [Unbounded] is Proxmox VE's way: nobody counts.
	Percent int
}

// Unbounded as Percent lets guests have any memory.
const Unbounded = -1

// DefaultMemory is what an empty datacenter.cfg means: the reserve is for agent, guard, store and kernel.
func DefaultMemory() Memory { return Memory{ReserveMiB: 1024, Percent: 100} }

// FreeMiB is what guests may still have of a node with total, if those that run there have configured; negative if it is less than nothing.
func (m Memory) FreeMiB(total, configured int64) int64 {
	return (total-m.ReserveMiB)*int64(cmp.Or(m.Percent, 100))/100 - configured
}

// Allows reports whether a guest that needs so much may run beside them.
func (m Memory) Allows(total, configured, need int64) bool {
	return m.Percent == Unbounded || need <= m.FreeMiB(total, configured)
}

// Refusal says why it may not: "n2 has 512 MiB free …".
func (m Memory) Refusal(node string, total, configured, need int64) string {
	over := ""
	if m.Percent > 100 {
		over = fmt.Sprintf(", overcommit %d %%", m.Percent)
	}
	return fmt.Sprintf(
		"%s has %d MiB free of %d MiB (%d MiB configured, %d MiB reserved%s), but the guest needs %d MiB",
		node, max(m.FreeMiB(total, configured), 0), total, configured, m.ReserveMiB, over, need)
}
