package installer

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/joinkey"
)

// NIC is a physical Ethernet interface.
type NIC struct {
	Name, MAC string
	Connected bool
}

// NICs brings the machine's NICs up and lists them. A link takes some seconds to connect.
func (m Machine) NICs(ctx context.Context) (nics []NIC, err error) {
	entries, err := os.ReadDir(m.path("/sys/class/net"))
	for _, e := range entries {
		dir := m.path("/sys/class/net/" + e.Name())
		exists := func(name string) bool {
			_, err := os.Stat(dir + name)
			return err == nil
		}
		attribute := func(name string) string {
			text, _ := os.ReadFile(dir + name) // carrier is unreadable while the link is down
			return strings.TrimSpace(string(text))
		}
		// Wi-Fi cannot be part of a bridge.
		if attribute("/type") != "1" || !exists("/device") || exists("/wireless") {
			continue
		}
		// A NIC that cannot start is listed as not connected.
		_ = m.run(ctx, []string{"ip", "link", "set", "dev", e.Name(), "up"})
		nics = append(nics, NIC{e.Name(), attribute("/address"), attribute("/carrier") == "1"})
	}
	return nics, err
}

// Lease is what a DHCP server assigned. Only Address is always set.
type Lease struct {
	Address          netip.Prefix
	Gateway, DNS     string
	HostName, Domain string
}

func requestLease(ctx context.Context, nic string) (Lease, error) {
	// The timeout doubles with each attempt, so a new request keeps the pauses short.
	c, err := nclient4.New(nic, nclient4.WithTimeout(2*time.Second), nclient4.WithRetry(2))
	if err != nil {
		return Lease{}, fmt.Errorf("DHCP on %s: %w", nic, err)
	}
	defer func() { _ = c.Close() }() // nothing is buffered
	for {
		lease, err := c.Request(ctx, dhcpv4.WithRequestedOptions(dhcpv4.OptionHostName))
		if err == nil {
			return leaseOf(lease.ACK), nil
		}
		if ctx.Err() != nil || !errors.Is(err, nclient4.ErrNoResponse) {
			return Lease{}, fmt.Errorf("DHCP on %s: %w", nic, err)
		}
	}
}

func leaseOf(ack *dhcpv4.DHCPv4) Lease {
	addr, _ := netip.AddrFromSlice(ack.YourIPAddr.To4())
	bits, _ := ack.SubnetMask().Size()
	l := Lease{Address: netip.PrefixFrom(addr, bits), HostName: ack.HostName(), Domain: ack.DomainName()}
	if routers := ack.Router(); len(routers) > 0 {
		l.Gateway = routers[0].String()
	}
	if servers := ack.DNS(); len(servers) > 0 {
		l.DNS = servers[0].String()
	}
	return l
}

// CheckUnused returns a *Problem if another machine responds to the link's IPv4 address. Taking that address would
// disconnect the other machine, which may be a node.
func (m Machine) CheckUnused(ctx context.Context, l Link) error {
	if !l.Address.Addr().Is4() {
		return nil // the kernel detects duplicate IPv6 addresses
	}
	_, err := m.Run(ctx, nil, "arping", "-D", "-c", "2", "-I", l.NIC, l.Address.Addr().String())
	// Status 2 is a link that is down, on which nothing can be checked.
	var exit interface{ ExitCode() int }
	if errors.As(err, &exit) && exit.ExitCode() == 1 {
		return problem("another machine on %s already has the address %s; use another one", l.NIC, l.Address.Addr())
	}
	return ctx.Err()
}

// Connect gives the installer the plan's management address, so that it can reach a member.
func (m Machine) Connect(ctx context.Context, p *Plan) error {
	commands := [][]string{
		{"ip", "address", "flush", "scope", "global"},
		{"ip", "address", "add", p.Mgmt.Address.String(), "dev", p.Mgmt.NIC},
	}
	if p.Mgmt.Address.Addr().Is6() {
		commands[1] = append(commands[1], "optimistic") // usable before the check for duplicates has ended
	}
	if p.Gateway.IsValid() {
		commands = append(commands, []string{
			"ip", "route", "replace", "default", "via", p.Gateway.String(), "dev", p.Mgmt.NIC,
		})
	}
	if err := m.run(ctx, commands...); err != nil {
		return err
	}
	return os.WriteFile(m.path("/etc/resolv.conf"), []byte(p.resolvConf()), 0o644)
}

// keyLifetime covers a machine that waits overnight for its reboot.
const keyLifetime = 24 * time.Hour

// Join exchanges a cluster member's root password for a join key, so the password is stored nowhere. Call Connect
// first.
func (m Machine) Join(ctx context.Context, p *Plan, r api.PasswordJoin) error {
	key, err := m.FetchKey(ctx, r, keyLifetime)
	if err != nil {
		return err
	}
	return p.SetJoinKey(key.Key)
}

// SetJoinKey makes the node join a cluster. Call it after the addresses are set.
func (p *Plan) SetJoinKey(text string) error {
	key, err := joinkey.Parse(text)
	if err != nil {
		return err
	}
	if now := time.Now(); now.Unix() > key.Expires {
		return problem("the join key has expired, or this machine's clock (%s UTC) is wrong; create another key with "+
			"'sauh cluster key --valid 24h'", now.UTC().Format(time.DateTime))
	}
	for _, l := range []Link{p.Mgmt, p.Cluster} {
		if slices.Contains(key.Addresses, netip.AddrPortFrom(l.Address.Addr(), 8006).String()) {
			return problem("a node of cluster %s has the address %s; use another one, or first remove that node with "+
				"'sauh cluster remove'", key.Cluster, l.Address.Addr())
		}
	}
	p.JoinKey, p.ClusterName, p.HAProfile = key.Encode(), "", ""
	return nil
}
