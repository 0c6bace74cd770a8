package network

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/netconf"
)

const (
	// carrierPollInterval is how often KeepMultipath polls, because a kernel notification can get lost.
	carrierPollInterval = 5 * time.Second
	// linkUpDelay is how long a link must be back before its address is announced again. A switch brings its ports up
	// one at a time. If an announcement arrives before the peer's own port is up, the peer's only attempt fails with
	// "no route to host", and that connection stays on one path.
	linkUpDelay = time.Second
	// staleLossFile sets the number of retransmission intervals after which the kernel stops using an unresponsive
	// path. The default of 4 is for lossy links; the kernel's documentation recommends 1 for a fast switchover.
	staleLossFile = "/proc/sys/net/mptcp/stale_loss_cnt"
	// rtoMaxFile sets the maximum retransmission timeout in milliseconds (Linux 6.15 and later). With the default of
	// two minutes, a connection can take another eight seconds to recover from an outage of eight seconds.
	rtoMaxFile = "/proc/sys/net/ipv4/tcp_rto_max_ms"
	// closeFile sets how many seconds a connection survives without any path. During the default of 60, its user gets
	// no error, and so does not reconnect.
	closeFile = "/proc/sys/net/mptcp/close_timeout"
	// blackholeFile: for how many seconds Linux 6.12 and later stop using multipath TCP after a connection succeeded
	// only on a late SYN without it. The kernel suspects a middlebox, but a peer that was booting has the same effect.
	blackholeFile = "/proc/sys/net/mptcp/blackhole_timeout"
)

// KeepMultipath keeps each of the node's addresses, one per network, registered as a multipath TCP endpoint while its
// network has a carrier. When a link goes down, its address is withdrawn, which moves data in flight to the other path
// at once instead of after several timeouts. When the link returns, the address is announced again, also on existing
// connections.
//
// It returns nil when ctx is done, or ErrNoMultipath or a netlink error at the start. Later errors are logged and
// retried.
func KeepMultipath(ctx context.Context, addrs []netip.Addr, log *slog.Logger) error {
	if _, err := openMultipath(ctx); err != nil {
		return err
	}
	updates, done := make(chan netlink.LinkUpdate, 16), make(chan struct{})
	if err := netlink.LinkSubscribe(updates, done); err != nil {
		return fmt.Errorf("watch interface carrier: %w", err)
	}
	defer func() {
		close(done)
		for range updates { // until the subscription has ended
		}
	}()
	// systemd-networkd assigns an address some time after the link has come up, and removes it with the carrier.
	addrUpdates, addrDone := make(chan netlink.AddrUpdate, 16), make(chan struct{})
	if err := netlink.AddrSubscribe(addrUpdates, addrDone); err != nil {
		return fmt.Errorf("watch interface addresses: %w", err)
	}
	defer func() {
		close(addrDone)
		for range addrUpdates { // until the subscription has ended
		}
	}()
	ticker := time.NewTicker(carrierPollInterval)
	defer ticker.Stop()
	links := make([]trackedAddr, len(addrs))
	for i, addr := range addrs {
		links[i].addr = addr
	}
	notices, addrNotices := updates, addrUpdates
	for {
		announceDue := followCarriers(ctx, links, time.Now(), log)
		select {
		case _, ok := <-notices:
			if !ok {
				log.Warn("kernel link notifications stopped; polling interface carrier instead", "every",
					carrierPollInterval)
				notices = nil
			}
		case _, ok := <-addrNotices:
			if !ok {
				addrNotices = nil
			}
		case <-announceDue:
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// trackedAddr is an address with the state of its link and its endpoint.
type trackedAddr struct {
	addr  netip.Addr
	state linkState
	up    bool      // its network has a carrier
	since time.Time // when up last changed
}

type linkState int

const (
	unknown linkState = iota
	announced
	withdrawn
)

// followCarriers updates every endpoint to match its carrier. It returns a channel that fires when a link that has just
// returned is due to be announced, or nil.
//
// An address without a carrier is withdrawn only while another one is in use. A connection that keeps a path resumes
// when the network returns, but one without any would have to be reopened.
func followCarriers(ctx context.Context, links []trackedAddr, now time.Time, log *slog.Logger) <-chan time.Time {
	for i := range links {
		l := &links[i]
		up, err := hasCarrier(l.addr)
		if err != nil {
			logEndpointChange(log, l.addr, l.state, l.state, err)
			return nil
		}
		if up != l.up {
			l.up, l.since = up, now
		}
	}
	inUse := slices.ContainsFunc(links, func(l trackedAddr) bool { return l.up && l.state == announced })
	var announceDue <-chan time.Time
	for i := range links {
		l := &links[i]
		switch wait := linkUpDelay - now.Sub(l.since); {
		case !l.up && l.state != withdrawn && inUse:
			l.state = logEndpointChange(log, l.addr, l.state, withdrawn, withdraw(ctx, l.addr))
		case l.up && l.state == withdrawn && inUse && wait > 0:
			announceDue = time.After(wait)
		case l.up && l.state != announced:
			l.state = logEndpointChange(log, l.addr, l.state, announced, EnableMultipath(ctx, []netip.Addr{l.addr}))
		}
	}
	return announceDue
}

func logEndpointChange(log *slog.Logger, addr netip.Addr, from, to linkState, err error) linkState {
	if err != nil {
		log.Warn("cannot update multipath TCP endpoint after link change", "address", addr, "error", err)
		return from
	}
	if from != to {
		log.Info("updated multipath TCP endpoint after link change", "address", addr, "up", to == announced)
	}
	return to
}

// hasCarrier reports whether the interface that has addr exists and is connected. A bridge with NICs is connected if
// one of them is; guests' taps do not count.
func hasCarrier(addr netip.Addr) (bool, error) {
	index, err := interfaceOf(addr)
	if errors.Is(err, errNoInterface) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	links, err := netlink.LinkList()
	if err != nil {
		return false, fmt.Errorf("list interfaces: %w", err)
	}
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Index == int(index) })
	if i < 0 {
		return false, nil
	}
	if links[i].Type() != "bridge" {
		return isUp(links[i]), nil
	}
	nics := slices.DeleteFunc(slices.Clone(links), func(l netlink.Link) bool {
		return l.Attrs().MasterIndex != int(index) || l.Type() == "tuntap" || netconf.IsTap(l.Attrs().Name)
	})
	if len(nics) == 0 {
		return isUp(links[i]), nil
	}
	return slices.ContainsFunc(nics, isUp), nil
}

func isUp(l netlink.Link) bool {
	const up = unix.IFF_UP | unix.IFF_LOWER_UP
	return l.Attrs().RawFlags&up == up
}

// withdraw removes addr's endpoint and closes its subflows.
func withdraw(ctx context.Context, addr netip.Addr) error {
	family, err := openMultipath(ctx)
	if err != nil {
		return err
	}
	have, err := family.endpoints()
	if err != nil {
		return fmt.Errorf("list multipath endpoints: %w", err)
	}
	for _, e := range have {
		if e.addr == addr.Unmap() {
			if err := family.send(cmdDelAddr, e); err != nil {
				return fmt.Errorf("withdraw multipath endpoint %s: %w", addr, err)
			}
		}
	}
	// A connection's initial subflow has the ID 0, whatever its address.
	err = family.send(cmdDelAddr, endpoint{addr: addr.Unmap()})
	// the errors for a missing endpoint, depending on the kernel
	if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("close initial multipath TCP subflows on %s: %w", addr, err)
	}
	return nil
}

// preferFastSwitchover tunes the kernel for a fast switch between paths. It ignores errors, because a kernel may lack a
// setting or a container may forbid it. A dead path is then only detected later.
func preferFastSwitchover() {
	_ = os.WriteFile(staleLossFile, []byte("1"), 0o644)
	_ = os.WriteFile(rtoMaxFile, []byte("1000"), 0o644)
	_ = os.WriteFile(closeFile, []byte("1"), 0o644)
	_ = os.WriteFile(blackholeFile, []byte("0"), 0o644)
}
