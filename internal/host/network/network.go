// Package network makes the kernel's network what a node needs: a tap on a bridge for each
// virtual network card, multipath TCP over the node's two networks, and a dialer that
// tries the addresses of both.
//
// All Ensure functions are idempotent: they describe what is wanted and change what differs. The
// package talks to the kernel by netlink in the network namespace of the calling thread; it decides nothing
// about which guest has which card, makes no bridges, and assigns no addresses.
//
// Invariant: a card that belongs to a VLAN is never up outside of it. Start reading with [EnsureTap] and [EnableMultipath].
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

// maxNameLen is the longest interface name that the kernel takes.
const maxNameLen = unix.IFNAMSIZ - 1

// BridgeExists reports whether a bridge of that name is there. model.ErrInvalid if the name belongs to another kind of interface.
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

// MTU is the longest packet that an interface takes, 0 if there is none of that name.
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

// randomHardwareAddr makes an address whose first byte is first, with the bit set that marks it as given locally.
// Random, not derived from the name: all nodes have a bridge of the same name on one network.
func randomHardwareAddr(first byte) net.HardwareAddr {
	addr := make(net.HardwareAddr, 6)
	_, _ = rand.Read(addr) // never fails: crypto/rand ends the program instead
	addr[0] = first
	return addr
}
