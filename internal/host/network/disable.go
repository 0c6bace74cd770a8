package network

import (
	"context"
	"net/netip"
)

// DisableMultipath removes the multipath TCP endpoint of an address that the node no longer uses, if there is one.
// Errors: ErrNoMultipath.
func DisableMultipath(ctx context.Context, addr netip.Addr) error { return withdraw(ctx, addr) }
