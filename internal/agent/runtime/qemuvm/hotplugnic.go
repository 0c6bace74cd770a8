package qemuvm

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qemu"
)

// linkDownTime lets a guest notice that its link was down. Linux reports changes of a link at most once a second.
const linkDownTime = 2 * time.Second

// connect puts the tap of a new or changed NIC into its bridge.
func (x *Hotplug) connect(ctx context.Context, next qemu.Spec, n qemu.NIC) error {
	if err := x.Runtime.checkBridge(ctx, n.ID, n.Bridge); err != nil || n.Tap == "" {
		return err
	}
	if err := x.Runtime.PrepareNICs(ctx, next.VMID); err != nil {
		return err
	}
	return x.Runtime.Networks.Connect(ctx, next.VMID, n.ID, func() error { return x.Runtime.makeTap(ctx, next, n) })
}

// changesNetwork reports whether a NIC enters or leaves a guest network in which Sauh serves DHCP.
func (x *Hotplug) changesNetwork(now, next qemu.Spec, key string) bool {
	from, _ := now.NIC(key)
	to, _ := next.NIC(key)
	networks := x.Runtime.Networks
	return from.Bridge != to.Bridge && (networks.Network(from.Bridge).Served() || networks.Network(to.Bridge).Served())
}

// moveNIC connects a NIC to another network while its link is down, which makes the guest ask for a new address. A NIC
// with a static address stays where it is until the next start, when cloud-init can change that address.
func (x *Hotplug) moveNIC(
	ctx context.Context, p *VM, conf *pveconf.Guest, next qemu.Spec, key string,
) (applied bool, err error) {
	if conf.StaticAddress(key).IsValid() {
		return false, nil
	}
	now := p.Spec()
	down, _ := now.NIC(key)
	down.LinkDown = true
	if err := p.Change(ctx, now.WithNIC(down), key); err != nil {
		return false, err
	}
	n, _ := next.NIC(key)
	if err := x.connect(ctx, next, n); err != nil {
		return false, errors.Join(err, p.Change(ctx, now, key))
	}
	wait.Sleep(ctx, linkDownTime)
	err = p.Change(ctx, next, key)
	return err == nil, err
}

// staticNICReason says why a NIC has not changed its network, or returns "".
func staticNICReason(s qemu.Spec, next *pveconf.Guest, key string) string {
	old, had := s.NIC(key)
	for _, n := range next.Nets() {
		if had && n.Key == key && n.Bridge != old.Bridge && next.StaticAddress(key).IsValid() {
			return "cloud-init changes a static address only at the start"
		}
	}
	return ""
}
