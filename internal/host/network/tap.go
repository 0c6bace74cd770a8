package network

import (
	"context"
	"fmt"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/core/model"
)

// Tap is the node's end of a guest's NIC.
type Tap struct {
	Name, Bridge string
	// MTU is the tap's MTU. 0 leaves it unchanged.
	MTU int
	// Tag is the NIC's VLAN, or 0 for the bridge's untagged network. Trunks are the VLANs that pass with their tags.
	Tag    int
	Trunks []Range
	// BytesPerSecond is the rate limit in each direction, or 0 for none. Excess traffic is dropped.
	BytesPerSecond int64
	// MultiQueue allows the tap to be opened once per queue.
	MultiQueue bool
	// Owner is the only unprivileged user, and group, that can use the tap.
	Owner uint32
}

// EnsureTap creates the persistent tap device t, attaches it to its bridge and VLAN, and brings it up. It is never up
// outside its VLAN. An existing tap with another owner or queue mode is recreated, and must not be in use.
//
// Errors: model.ErrNotFound if the bridge is missing, model.ErrInvalid, and model.ErrUnavailable if the node cannot
// filter VLANs or limit a rate.
func EnsureTap(ctx context.Context, t Tap) error {
	if err := ensureTap(ctx, t); err != nil {
		return fmt.Errorf("create tap %s: %w", t.Name, err)
	}
	return nil
}

func ensureTap(ctx context.Context, t Tap) error {
	if err := checkName("tap", t.Name); err != nil {
		return err
	}
	if ok, err := BridgeExists(ctx, t.Bridge); err != nil {
		return err
	} else if !ok {
		return model.Errorf(model.ErrNotFound, "bridge %s does not exist on this node", t.Bridge)
	}
	master, err := mustFind(ctx, t.Bridge)
	if err != nil {
		return err
	}
	tap, err := findOrAddTap(ctx, t)
	if err != nil {
		return err
	}
	if t.MTU > 0 && tap.Attrs().MTU != t.MTU {
		if err := netlink.LinkSetMTU(tap, t.MTU); err != nil {
			return fmt.Errorf("set MTU %d: %w", t.MTU, err)
		}
	}
	if err := join(tap, master, t); err != nil {
		return err
	}
	return netlink.LinkSetUp(tap)
}

// join adds a tap to a bridge, so that it is in its VLAN from the first packet on.
func join(tap, bridge netlink.Link, t Tap) error {
	bridged := tap.Attrs().MasterIndex == bridge.Attrs().Index
	if !bridged {
		if err := netlink.LinkSetDown(tap); err != nil { // a new port of a VLAN-aware bridge starts in the default VLAN
			return err
		}
	}
	filtered := t
	if vlanAware(bridge) {
		filtered.Tag, filtered.Trunks = 0, nil
	}
	if err := setTapFilter(tap, filtered); err != nil {
		return err
	}
	if !bridged {
		if err := netlink.LinkSetMasterByIndex(tap, bridge.Attrs().Index); err != nil {
			return fmt.Errorf("add to bridge %s: %w", t.Bridge, err)
		}
	}
	if vlanAware(bridge) {
		return setPortVLANs(tap, t)
	}
	return nil
}

func findOrAddTap(ctx context.Context, t Tap) (netlink.Link, error) {
	tap, err := find(ctx, t.Name)
	if err != nil {
		return nil, err
	}
	if old, ok := tap.(*netlink.Tuntap); ok &&
		(old.Owner != t.Owner || (old.Flags&netlink.TUNTAP_MULTI_QUEUE != 0) != t.MultiQueue) {
		if err := RemoveTap(ctx, t.Name); err != nil {
			return nil, err
		}
		tap = nil
	}
	if tap == nil {
		if err := addTap(t); err != nil {
			return nil, err
		}
		if tap, err = mustFind(ctx, t.Name); err != nil {
			return nil, err
		}
	}
	if tap.Type() != "tuntap" {
		return nil, model.Invalidf("tap", "%s is a %s, not a tap: choose another name", t.Name, tap.Type())
	}
	return tap, nil
}

func addTap(t Tap) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = t.Name
	tap := &netlink.Tuntap{
		LinkAttrs: attrs, Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR,
		Owner: t.Owner, Group: t.Owner,
	}
	if t.MultiQueue {
		tap.Flags |= netlink.TUNTAP_MULTI_QUEUE
	}
	if err := netlink.LinkAdd(tap); err != nil {
		return err
	}
	for _, f := range tap.Fds {
		_ = f.Close() // the device is persistent, and QEMU reopens it
	}
	link, err := netlink.LinkByName(t.Name)
	if err != nil {
		return err
	}
	// The tap's MAC address must differ from the guest's. It is high because a bridge adopts the lowest address of its
	// ports.
	return netlink.LinkSetHardwareAddr(link, randomHardwareAddr(0xfe))
}

// RemoveTap deletes the tap. One that does not exist is no error.
func RemoveTap(ctx context.Context, name string) error {
	link, err := find(ctx, name)
	if err != nil || link == nil {
		return err
	}
	if link.Type() != "tuntap" {
		return fmt.Errorf("remove tap: %w", model.Invalidf("tap", "%s is a %s, not a tap", name, link.Type()))
	}
	if err := netlink.LinkDel(link); err != nil && !isGone(err) {
		return fmt.Errorf("remove tap %s: %w", name, err)
	}
	return nil
}
