// Package installer installs a node from the ISO onto a disk. Packages tui and answer fill in a [Plan], interactively
// or from a file; [Machine.Install] carries it out. The rest of the node's setup is left to `sauh init`, which runs at
// the first boot.
//
// Invariants: only Install writes to a disk, and only to the plan's disk. It labels the file system last, so a disk
// with the label holds a complete system.
package installer

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/units"
)

// Plan describes one installation. Its Set methods validate user input, and return a *[Problem].
type Plan struct {
	Disk Disk
	// Ext4 selects ext4 instead of XFS for the root file system, which holds the storage "local".
	Ext4 bool
	// UsedBytes is how much of the disk the partitions take, or 0 for all of it.
	UsedBytes    int64
	Hook         Hook
	Node, Domain string
	// Password is root's, as a crypt hash if Hashed is set.
	Password string
	Hashed   bool
	SSHKeys  string
	TimeZone string
	// Keyboard is an XKB layout with an optional ":variant"; "" is the US layout.
	Keyboard string
	// Serial is the serial port that gets a console, such as ttyS0, or "".
	Serial string

	// Mgmt and Cluster are the links to the two networks. Cluster has no NIC if the node uses one network for
	// everything.
	Mgmt, Cluster Link
	// Gateway and DNS are optional.
	Gateway, DNS netip.Addr

	// At most one of ClusterName, for a new cluster, and JoinKey is set.
	ClusterName, HAProfile string
	JoinKey                string
}

// Link is a static address on a NIC.
type Link struct {
	NIC     string
	Address netip.Prefix
}

// Problem is an error in what the user entered. The text installer translates its format.
type Problem struct {
	Format string
	Args   []any
}

func (p *Problem) Error() string { return fmt.Sprintf(p.Format, p.Args...) }

func problem(format string, args ...any) error { return &Problem{format, args} }

// SetHostName accepts a node's name, alone or with a domain.
func (p *Plan) SetHostName(text string) error {
	name := strings.ToLower(strings.TrimSpace(text))
	node, domain, _ := strings.Cut(name, ".")
	valid := len(name) <= 253 && node != "localhost" && strings.Trim(node, "0123456789") != ""
	for label := range strings.SplitSeq(name, ".") {
		valid = valid && model.ValidateNodeName(label) == nil
	}
	if !valid {
		return problem("%q is not a host name; use letters, digits and '-', such as n1 or n1.example.com", text)
	}
	p.Node, p.Domain = node, domain
	return nil
}

// SetPassword sets root's password.
func (p *Plan) SetPassword(text string) error {
	// The upper limit keeps a password of any characters within PAM's 512 bytes.
	if n := utf8.RuneCountInString(text); n < 8 || n > 127 || strings.ContainsFunc(text, unicode.IsControl) {
		return problem("the password must have 8 to 127 printable characters")
	}
	p.Password, p.Hashed = text, false
	return nil
}

var zoneName = regexp.MustCompile(`^[A-Z][\w+-]*(/[A-Z][\w+-]*)*$`)

// SetUsedSize leaves the disk beyond the given number of GiB unpartitioned.
func (p *Plan) SetUsedSize(gib float64) error {
	if !(gib >= float64(minDiskBytes/units.GiB) && gib < 1<<30) {
		return fmt.Errorf("use a size in GiB of at least %d", minDiskBytes/units.GiB)
	}
	p.UsedBytes = int64(gib * float64(units.GiB))
	return nil
}

// rootEnd is the end of the last partition, for sgdisk.
func (p *Plan) rootEnd() string {
	const backupTable = 2 * units.MiB // at the end of the disk, with alignment
	if p.UsedBytes == 0 || p.UsedBytes > p.Disk.SizeBytes-backupTable {
		return "0"
	}
	return fmt.Sprint(p.UsedBytes/units.MiB, "M")
}

// SetTimeZone accepts a name of the time zone database.
func (p *Plan) SetTimeZone(text string) error {
	name := strings.ReplaceAll(strings.TrimSpace(text), " ", "_")
	if _, err := time.LoadLocation(name); err != nil || name == "Local" || !zoneName.MatchString(name) {
		return problem("%q is not a time zone; use a name such as Asia/Jakarta, Europe/Berlin or UTC", text)
	}
	p.TimeZone = name
	return nil
}

func reservedAddressError(addr netip.Addr) error {
	return problem("%s is a loopback, link-local or other reserved address; use one of your network", addr)
}

func parsePrefix(text string) (netip.Prefix, error) {
	prefix, err := netip.ParsePrefix(strings.TrimSpace(text))
	switch addr := prefix.Addr(); {
	case err != nil || addr.Is4In6():
		return netip.Prefix{}, problem("%q is not an address with its prefix length, such as 192.0.2.11/24", text)
	case !addr.IsGlobalUnicast():
		return netip.Prefix{}, reservedAddressError(addr)
	case prefix.Bits() == 0 || prefix.IsSingleIP():
		return netip.Prefix{}, problem("/%d is not a usable prefix length; use that of the subnet, such as /24",
			prefix.Bits())
	case !netconf.IsHostAddress(prefix):
		return netip.Prefix{}, problem("%s is the network or broadcast address of its subnet; use another one", addr)
	}
	return prefix, nil
}

// parseOptional returns the zero address for empty text.
func parseOptional(text string) (netip.Addr, error) {
	if strings.TrimSpace(text) == "" {
		return netip.Addr{}, nil
	}
	addr, err := netip.ParseAddr(strings.TrimSpace(text))
	if err != nil || addr.Is4In6() || addr.Zone() != "" {
		return netip.Addr{}, problem("%q is not an IP address, such as 192.0.2.1", text)
	}
	if usable := addr.IsGlobalUnicast() || addr.Is6() && addr.IsLinkLocalUnicast(); !usable {
		return netip.Addr{}, reservedAddressError(addr)
	}
	return addr, nil
}

// SetAddress sets the management address. Call it before SetGateway and SetClusterAddress.
func (p *Plan) SetAddress(text string) (err error) {
	p.Mgmt.Address, err = parsePrefix(text)
	return err
}

// SetGateway accepts empty text for a network without a router.
func (p *Plan) SetGateway(text string) (err error) {
	if p.Gateway, err = parseOptional(text); err != nil || !p.Gateway.IsValid() {
		return err
	}
	own := p.Mgmt.Address
	onLink := own.Contains(p.Gateway) || own.Addr().Is6() && p.Gateway.IsLinkLocalUnicast()
	if !onLink || p.Gateway == own.Addr() || !netconf.IsHostAddress(netip.PrefixFrom(p.Gateway, own.Bits())) {
		return problem("the gateway must be another machine in the subnet %s", own.Masked())
	}
	return nil
}

// SetDNS accepts empty text for a network without a name server.
func (p *Plan) SetDNS(text string) (err error) {
	p.DNS, err = parseOptional(text)
	return err
}

// SetClusterAddress sets the address on the cluster network.
func (p *Plan) SetClusterAddress(text string) (err error) {
	if p.Cluster.Address, err = parsePrefix(text); err == nil && p.Cluster.Address.Overlaps(p.Mgmt.Address) {
		return problem("the cluster network must not overlap the management network %s; use another subnet",
			p.Mgmt.Address.Masked())
	}
	return err
}

// SetClusterName makes the node create a cluster.
func (p *Plan) SetClusterName(text string) error {
	name := strings.TrimSpace(text)
	if model.ValidateClusterName(name) != nil {
		return problem("%q is not a cluster name; use 1 to 15 letters, digits and '-', without '-' at the start", text)
	}
	p.ClusterName, p.JoinKey = name, ""
	return nil
}

// dnsName matches a name with a letter in its last label, which excludes a mistyped IPv4 address.
var dnsName = regexp.MustCompile(`^([\w-]{1,63}\.)*[\w-]{0,31}[A-Za-z][\w-]{0,31}\.?$`)

// Member parses the address, name or web UI URL of a cluster member, and returns its host. Call it after the addresses
// are set.
func (p *Plan) Member(text string) (string, error) {
	host := strings.Trim(strings.TrimPrefix(strings.TrimSpace(text), "https://"), "/")
	if _, err := netip.ParseAddr(host); err != nil { // an IPv6 address can end like the port
		host = strings.Trim(strings.TrimSuffix(host, ":8006"), "[]")
	}
	switch addr, err := netip.ParseAddr(host); {
	// the error omits the text, which may be a join key or contain a password
	case err != nil && !dnsName.MatchString(host):
		return "", problem("this is not a member's address; use the one on its console, such as 192.0.2.11")
	case err == nil && (addr == p.Mgmt.Address.Addr() || addr == p.Cluster.Address.Addr()):
		return "", problem("%s is this node's own address; use that of a node in the cluster", addr)
	}
	return host, nil
}

// URL is the address of the installed node's web UI.
func (p *Plan) URL() string {
	return "https://" + netip.AddrPortFrom(p.Mgmt.Address.Addr(), 8006).String() + "/"
}
