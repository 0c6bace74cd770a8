package guest

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// As returns the instance of p as the optional interface T. It returns false if p is nil or does not implement T.
func (p *Process) As[T any]() (t T, ok bool) {
	if p != nil {
		t, ok = p.Instance.(T)
	}
	return t, ok
}

// Meter is an [Instance] that reports its usage. Its methods do not wait for a frozen guest.
type Meter interface {
	// Describe adds what only the runtime knows to the guest's status.
	Describe(ctx context.Context, row *model.Guest)
	Measure(ctx context.Context) Reading
}

// Reading is the usage of a running guest, in bytes. Sizes that are not known are zero.
type Reading struct {
	CPUs int
	// HostMemory may exceed Memory by the runtime's overhead. Disk is the space in use on the root file system.
	HostMemory, Memory, Disk int64
	// DiskRead and DiskWrite count since the start, and are valid if HasTraffic is set.
	DiskRead, DiskWrite int64
	HasTraffic          bool
}

// Addresser is an [Instance] that can list the guest's IP addresses.
type Addresser interface {
	// AddressQuery returns nil if the guest cannot be queried, or if it is busy and a query could disturb its task.
	AddressQuery(busy bool) func(context.Context) ([]Address, error)
}

// Address is an IP address inside a guest, with the MAC address of its interface.
type Address struct{ MAC, IP string }

// Console is an [Instance] with consoles.
type Console interface {
	// Console connects to a port, such as "display" or "serial0". The caller closes it.
	Console(ctx context.Context, conf *pveconf.Guest, port string) (io.ReadWriteCloser, error)
}
