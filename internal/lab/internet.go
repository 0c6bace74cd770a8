package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// A lab reaches the internet through slirp4netns, which turns the packets of a tap device in the lab into ordinary
// sockets of a process on the host. The host gets no interface, route or firewall rule.
const (
	internetService = "internet"
	internetPort    = "uplink"
	internetNetwork = "10.10.3.0/24"
	// internetNameserver is slirp4netns's relay to the host's name server.
	internetNameserver = "10.10.3.3"
)

// internetRules masquerade the lab's addresses, because slirp4netns serves only one address.
const internetRules = `table ip sauh_lab_internet
delete table ip sauh_lab_internet
table ip sauh_lab_internet {
	chain postrouting {
		type nat hook postrouting priority srcnat
		oifname "` + internetPort + `" masquerade
	}
}
`

// SetInternet enables or disables connections from nodes and guests to the networks that the host can reach. The host's
// loopback and link-local addresses, where clouds serve credentials, stay unreachable. It is idempotent, and the
// setting lasts until the lab stops.
func (r *Lab) SetInternet(ctx context.Context, on bool) error {
	if !on {
		return errors.Join(r.StopService(ctx, internetService), r.setUplink(ctx, nil))
	}
	if _, err := exec.LookPath("slirp4netns"); err != nil {
		return errors.New("slirp4netns is not installed: run `apt install slirp4netns`")
	}
	st, err := r.Status(ctx)
	if err != nil {
		return err
	}
	if err := r.InNetwork(ctx, SupervisorName, func() error { return prepareRouter(ctx) }); err != nil {
		return fmt.Errorf("make the lab a router: %w", err)
	}
	if !r.ServiceRunning(internetService) {
		err := r.StartService(ctx, internetService, "slirp4netns", "--configure", "--cidr="+internetNetwork,
			"--disable-host-loopback", "--enable-sandbox", "--enable-seccomp", "--ready-fd=3", "--netns-type=path",
			fmt.Sprintf("/proc/%d/ns/net", st.PID), internetPort)
		if err != nil {
			return err
		}
	}
	return r.setUplink(ctx, &uplink{Nameserver: internetNameserver})
}

func prepareRouter(ctx context.Context) error {
	linkLocal := &net.IPNet{IP: net.IPv4(169, 254, 0, 0), Mask: net.CIDRMask(16, 32)}
	if err := netlink.RouteReplace(&netlink.Route{Dst: linkLocal, Type: unix.RTN_UNREACHABLE}); err != nil {
		return os.NewSyscallError("add route", err)
	}
	if _, err := sys.OutputWithInput(ctx, strings.NewReader(internetRules), "nft", "-f", "-"); err != nil {
		return err
	}
	return enableForwarding()
}
