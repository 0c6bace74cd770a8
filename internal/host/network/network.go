// Package network configures a node's networking: a tap on a bridge for each virtual NIC, multipath TCP over the node's
// two networks, and a dialer that tries the addresses of both.
//
// All Ensure functions are idempotent: they take the desired state and change what differs. The package uses netlink in
// the network namespace of the calling thread. It does not decide which guest has which NIC, create bridges, or assign
// the node's own addresses.
//
// Invariant: a NIC that belongs to a VLAN is never up outside that VLAN. Start reading at [EnsureTap] and
// [EnableMultipath].
package network

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
)

// maxNameLen is the kernel's limit for the length of an interface name.
const maxNameLen = unix.IFNAMSIZ - 1

// BridgeExists reports whether the named bridge exists. It returns model.ErrInvalid if the name belongs to another kind
// of interface.
func BridgeExists(ctx context.Context, name string) (bool, error) {
	link, err := find(ctx, name)
	if err != nil || link == nil {
		return false, err
	}
	if link.Type() != "bridge" {
		return false, model.Invalidf("bridge", "%s is a %s, not a bridge: choose another name", name, link.Type())
	}
	return true, nil
}

// MTU returns the MTU of an interface, or 0 if it does not exist.
func MTU(name string) int {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return 0
	}
	return link.Attrs().MTU
}

// find returns nil, nil for an interface that does not exist.
func find(ctx context.Context, name string) (netlink.Link, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	link, err := netlink.LinkByName(name)
	if isGone(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("look up interface %s: %w", name, err)
	}
	return link, nil
}

func mustFind(ctx context.Context, name string) (netlink.Link, error) {
	link, err := find(ctx, name)
	if err == nil && link == nil {
		err = model.Errorf(model.ErrNotFound, "interface %s does not exist", name)
	}
	return link, err
}

func isGone(err error) bool {
	var missing netlink.LinkNotFoundError
	return errors.As(err, &missing) || errors.Is(err, unix.ENODEV)
}

func checkName(what, name string) error {
	if name == "" || len(name) > maxNameLen {
		return model.Invalidf(what, "%q is not a valid interface name: use 1 to %d characters", name, maxNameLen)
	}
	return nil
}

// randomHardwareAddr returns a random MAC address that starts with first, which must have the locally administered bit
// set. It is not derived from a name, because all nodes on a network use the same interface names.
func randomHardwareAddr(first byte) net.HardwareAddr {
	addr := make(net.HardwareAddr, 6)
	_, _ = rand.Read(addr) // never fails: crypto/rand ends the program instead
	addr[0] = first
	return addr
}
