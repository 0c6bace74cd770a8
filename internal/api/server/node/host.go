package api

import (
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Interface is a network interface of a node.
type Interface struct {
	Name      string
	Kind      string // "eth", "bridge", "bond" or "vlan"
	Up        bool
	MTU       int
	Addresses []netip.Prefix
	Leased    bool // by a DHCP server
	Gateways  []netip.Addr
	Ports     []string // of a bridge or a bond
	Filters   bool     // a bridge that keeps VLANs apart
	Tag       int      // of a VLAN
	Parent    string
	Mode      string // of a bond
}

// Surroundings are what a node finds around it and Sauh does not change by itself.
type Surroundings interface {
	// Interfaces are sorted by name.
	Interfaces(ctx context.Context) ([]Interface, error)
	// Resolver is whom the node asks for names, and the domain that it looks in first.
	Resolver() (servers []string, search string, err error)
	// SetResolver changes both at once; "" is no domain.
	SetResolver(servers []string, search string) error
	// BlockDevices are the node's disks, sorted by path, each with its partitions.
	BlockDevices(ctx context.Context) ([]BlockDevice, error)
	// Certificate is what the node shows at port 8006, and OwnCertificate what it shows there to who asks for it by a name that stands in that; nil for none.
	Certificate() (*x509.Certificate, error)
	OwnCertificate() *x509.Certificate
	// SetOwnCertificate takes a chain and a key as PEM; "" is the key that is there.
	SetOwnCertificate(chain, key string) error
	RemoveOwnCertificate() error
}

func (s *server) surroundingsRoutes() []route {
	return []route{
		onNode("GET /nodes/{node}/network", s.interfaces,
			oneOf("type", "bridge", "bond", "eth", "alias", "vlan", "fabric", "OVSBridge", "OVSBond", "OVSPort", "OVSIntPort", "vnet", "any_bridge", "any_local_bridge", "include_sdn")),
		onNode("GET /nodes/{node}/network/{iface}", s.oneInterface),
		onNode("GET /nodes/{node}/dns", s.resolver),
		onNode("PUT /nodes/{node}/dns", s.setResolver, text("search"), text("dns1"), text("dns2"), text("dns3")),
		onNode("GET /nodes/{node}/disks/list", s.blockDevices, flag("include-partitions"), flag("skipsmart"), oneOf("type", "unused", "journal_disks")),
		onNode("GET /nodes/{node}/certificates/info", s.certificates),
		onNode("POST /nodes/{node}/certificates/custom", s.setCertificate, required(text("certificates")), text("key"), flag("force"), flag("restart")),
		onNode("DELETE /nodes/{node}/certificates/custom", func(context.Context, *call) (any, error) {
			return nil, s.b.Surroundings.RemoveOwnCertificate()
		}, flag("restart")),
		onNode("GET /nodes/{node}/subscription", func(context.Context, *call) (any, error) {
			return obj{"status": "notfound", "message": "There is no subscription key, and Sauh needs none"}, nil
		}),
	}
}

// interfaces shows those who may not look at the node the bridges that their guests can be on.
func (s *server) interfaces(ctx context.Context, c *call) (any, error) {
	list, err := s.b.Surroundings.Interfaces(ctx)
	if err != nil {
		return nil, err
	}
	out, all := []obj{}, c.who.Has("/nodes/"+c.node, "Sys.Audit")
	for _, i := range list {
		switch want := c.args["type"]; {
		case !i.is(want):
		case all:
			out = append(out, interfaceRow(i))
		case i.Kind == "bridge" && c.who.NeedAny(localBridges+"/"+i.Name, "SDN.Use", "SDN.Audit") == nil:
			out = append(out, obj{"iface": i.Name, "type": i.Kind, "active": b01(i.Up)})
		}
	}
	return out, nil
}

// is says whether an interface is of a type that a list is asked for.
func (i Interface) is(want string) bool {
	switch want {
	case "", "include_sdn":
		return true
	case "any_bridge", "any_local_bridge":
		return i.Kind == "bridge"
	}
	return i.Kind == want
}

func (s *server) oneInterface(ctx context.Context, c *call) (any, error) {
	list, err := s.b.Surroundings.Interfaces(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(list, func(i Interface) bool { return i.Name == c.args["iface"] })
	if i < 0 {
		return nil, invalidParam("iface", "interface does not exist")
	}
	return interfaceRow(list[i]), nil
}

// interfaceRow has the words of /etc/network/interfaces, as far as the kernel knows what they say.
func interfaceRow(i Interface) obj {
	o := obj{"iface": i.Name, "type": i.Kind, "method": "manual", "method6": "manual", "mtu": strconv.Itoa(i.MTU), "families": []string{"inet"}}
	if i.Up {
		o["active"] = 1
	}
	for _, a := range i.Addresses {
		six := family(a.Addr())
		if o["address"+six] != nil {
			continue // there is room for one
		}
		o["method"+six] = "static"
		if i.Leased {
			o["method"+six] = "dhcp"
		}
		o["address"+six], o["netmask"+six], o["cidr"+six] = a.Addr().String(), strconv.Itoa(a.Bits()), a.String()
		if six != "" {
			o["families"] = []string{"inet", "inet6"}
		}
	}
	for _, g := range i.Gateways {
		o["gateway"+family(g)] = g.String()
	}
	switch i.Kind {
	case "eth":
		o["exists"] = 1
	case "bridge":
		if o["bridge_ports"] = strings.Join(i.Ports, " "); i.Filters {
			o["bridge_vlan_aware"] = 1
		}
	case "bond":
		o["slaves"], o["bond_mode"] = strings.Join(i.Ports, " "), i.Mode
	case "vlan":
		o["vlan-id"], o["vlan-raw-device"] = strconv.Itoa(i.Tag), i.Parent
	}
	return o
}

// family ends the names of what concerns addresses of IPv6.
func family(a netip.Addr) string {
	if a.Is6() {
		return "6"
	}
	return ""
}

func (s *server) resolver(context.Context, *call) (any, error) {
	servers, search, err := s.b.Surroundings.Resolver()
	if err != nil {
		return nil, err
	}
	o := obj{}
	put(o, "search", search)
	for i, server := range servers[:min(3, len(servers))] {
		o["dns"+strconv.Itoa(i+1)] = server
	}
	return o, nil
}

// setResolver takes away what is left out, as Proxmox VE does.
func (s *server) setResolver(_ context.Context, c *call) (any, error) {
	domains := strings.FieldsFunc(c.args["search"], func(r rune) bool { return r == ' ' })
	for _, d := range domains {
		if strings.Trim(strings.ToLower(d), "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
			return nil, invalidParam("search", "%q is not a domain: write example.org", d)
		}
	}
	var servers []string
	for _, name := range []string{"dns1", "dns2", "dns3"} {
		if server := c.args[name]; server != "" {
			servers = append(servers, server)
		}
	}
	return nil, s.b.Surroundings.SetResolver(servers, strings.Join(domains, " "))
}

func (s *server) certificates(context.Context, *call) (any, error) {
	cert, err := s.b.Surroundings.Certificate()
	if err != nil {
		return nil, err
	}
	out := []obj{certificateRow("pve-ssl.pem", cert)}
	if own := s.b.Surroundings.OwnCertificate(); own != nil {
		out = append(out, certificateRow(ownCertificate, own))
	}
	return out, nil
}

// ownCertificate is the file that Proxmox VE has it in.
const ownCertificate = "pveproxy-ssl.pem"

// setCertificate needs no restart: the next client sees it.
func (s *server) setCertificate(_ context.Context, c *call) (any, error) {
	if s.b.Surroundings.OwnCertificate() != nil && !c.args.bool("force") {
		return nil, invalidParam("force", "this node has a certificate of its own already: say force to replace it")
	}
	if err := s.b.Surroundings.SetOwnCertificate(c.args["certificates"], c.args["key"]); err != nil {
		return nil, err
	}
	return certificateRow(ownCertificate, s.b.Surroundings.OwnCertificate()), nil
}

// byColons is a fingerprint as people compare it.
func byColons(sum []byte) string { return strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":") }

func certificateRow(file string, cert *x509.Certificate) obj {
	names := append([]string{}, cert.DNSNames...)
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	sum := sha256.Sum256(cert.Raw)
	o := obj{
		"filename": file, "subject": cert.Subject.String(), "issuer": cert.Issuer.String(), "san": names,
		"notbefore": cert.NotBefore.Unix(), "notafter": cert.NotAfter.Unix(),
		"fingerprint": byColons(sum[:]), "pem": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})),
	}
	if key, ok := cert.PublicKey.(*ecdsa.PublicKey); ok {
		o["public-key-type"], o["public-key-bits"] = "id-ecPublicKey", key.Curve.Params().BitSize
	}
	return o
}
