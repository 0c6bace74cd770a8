// Package cloudinit makes what a guest's cloud-init reads from its CD drive: users, keys, network. The texts are those of
// Proxmox VE, so that a guest that comes from there is not taken for a new one.
//
// It reads no files and asks nobody: what a configuration leaves to the node comes in by [Node]. The same input gives
// the same bytes, and so the same instance-id. Start reading with [Files].
package cloudinit

import (
	"cmp"
	"crypto/sha1" //nolint:gosec // the instance-id is the SHA-1 that Proxmox VE makes of the same texts; it protects nothing
	"encoding/hex"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/iso9660"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Formats of the drive, the values of citype.
const (
	NoCloud     = "nocloud"
	ConfigDrive = "configdrive2"
	OpenNebula  = "opennebula"
)

const (
	// DriveSize is the size of the volume, as in Proxmox VE.
	DriveSize = 4 << 20
	// maxText leaves room for the file system around the texts.
	maxText = 3 << 20
)

// PasswordLogin makes the SSH server accept the password if it is the only line of sshkeys. It is a comment, so that the
// configuration stays valid for earlier releases and for Proxmox VE.
const PasswordLogin = "# SSH accepts the password"

// Node is what a configuration without nameserver and searchdomain takes from the node: its own.
type Node struct {
	NameServers  []string
	SearchDomain string
}

// Custom are texts that take the place of what is made; nil for none. See pveconf.CICustom.
type Custom struct{ User, Network, Meta, Vendor []byte }

// Guest is one guest's configuration as far as cloud-init is told of it.
type Guest struct {
	id   model.VMID
	conf *pveconf.Guest
	ci   pveconf.CloudInit
	node Node
	// private, if not nil, takes the place of node, except in the instance ID.
	private *Node
	cards   []card
}

// card is a network card that has addresses.
type card struct {
	pveconf.Net
	pveconf.IPConfig
	name string // in the guest, "eth0"
}

// New collects what cloud-init is told.
func New(id model.VMID, conf *pveconf.Guest, node Node) Guest {
	g := Guest{id: id, conf: conf, ci: conf.CloudInit(), node: node}
	for _, n := range conf.Nets() {
		index := strings.TrimPrefix(n.Key, "net")
		if i := slices.IndexFunc(g.ci.Addresses, func(a pveconf.IPConfig) bool { return a.Key == "ipconfig"+index }); i >= 0 {
			g.cards = append(g.cards, card{n, g.ci.Addresses[i], "eth" + index})
		}
	}
	slices.SortFunc(g.cards, func(a, b card) int { return cmp.Or(len(a.name)-len(b.name), cmp.Compare(a.name, b.name)) })
	return g
}

// WithResolver returns a guest that gets these DNS settings instead of the node's, unless it has its own server. They
// do not count for the instance ID, because a guest that sees another ID replaces its SSH host keys.
func (g Guest) WithResolver(server, domain string) Guest {
	if len(g.ci.NameServers) == 0 {
		g.private = &Node{NameServers: []string{server}, SearchDomain: domain}
	}
	return g
}

// identifyingNetwork is the network configuration from which the instance ID is derived.
func (g Guest) identifyingNetwork() string {
	g.private = nil
	return g.Network()
}

// Format is citype, or what suits the guest's system.
func (g Guest) Format() string {
	if g.ci.Type == "" && g.conf.Windows() {
		return ConfigDrive // all that cloudbase-init reads
	}
	return cmp.Or(g.ci.Type, NoCloud)
}

// Files returns the label and the files of the drive.
func (g Guest) Files(custom Custom) (label string, files []iso9660.File, err error) {
	if n := len(custom.User) + len(custom.Network) + len(custom.Meta) + len(custom.Vendor); n > maxText {
		return "", nil, model.Invalidf("cicustom", "the files total %d bytes; the limit is %d", n, maxText)
	}
	if g.Format() == OpenNebula {
		return "CONTEXT", []iso9660.File{{Path: "context.sh", Data: []byte(g.context())}}, nil
	}
	user, network := orMade(custom.User, g.UserData), orMade(custom.Network, g.Network)
	meta := orMade(custom.Meta, func() string { return g.meta(string(user), string(orMade(custom.Network, g.identifyingNetwork))) })
	if g.Format() == ConfigDrive {
		return "config-2", []iso9660.File{
			{Path: "openstack/latest/user_data", Data: user},
			{Path: "openstack/content/0000", Data: network},
			{Path: "openstack/latest/meta_data.json", Data: meta},
			{Path: "openstack/latest/vendor_data.json", Data: custom.Vendor},
		}, nil
	}
	return "cidata", []iso9660.File{
		{Path: "user-data", Data: user},
		{Path: "network-config", Data: network},
		{Path: "meta-data", Data: meta},
		{Path: "vendor-data", Data: custom.Vendor},
	}, nil
}

func orMade(custom []byte, made func() string) []byte {
	if custom != nil {
		return custom
	}
	return []byte(made())
}

// UserData is the cloud-config of users, names and keys.
func (g Guest) UserData() string {
	t := &text{}
	host, fqdn := g.names()
	t.line("#cloud-config")
	t.line("hostname: %s", scalar(host))
	t.line("manage_etc_hosts: true")
	t.line("fqdn: %s", scalar(fqdn))
	// Older versions of cloud-init apply password and ssh_pwauth only after the SSH server has started, and then restart
	// it. They create users and write files before that.
	passwordLogin := slices.Equal(g.ci.SSHKeys, []string{PasswordLogin})
	if g.ci.User != "" && passwordLogin && strings.HasPrefix(g.ci.Password, "$") {
		t.line("user:")
		t.line("  name: %s", scalar(g.ci.User))
		t.line("  hashed_passwd: %s", scalar(g.ci.Password))
		t.line("  lock_passwd: false")
	} else if g.ci.User != "" {
		t.line("user: %s", scalar(g.ci.User))
	}
	if g.ci.User == "root" {
		t.line("disable_root: False")
	}
	if g.ci.Password != "" {
		t.line("password: %s", scalar(g.ci.Password))
	}
	if passwordLogin {
		t.line("ssh_pwauth: true")
		t.line("write_files:")
		t.line("  - {path: /etc/ssh/sshd_config.d/50-cloud-init.conf, content: PasswordAuthentication yes}")
		if g.ci.User == "root" {
			t.line("  - {path: /etc/ssh/sshd_config.d/00-sauh-password.conf, content: PermitRootLogin yes}")
		}
	} else if len(g.ci.SSHKeys) > 0 {
		t.line("ssh_authorized_keys:")
		for _, k := range g.ci.SSHKeys {
			t.line("  - %s", scalar(k))
		}
	}
	t.line("chpasswd:")
	t.line("  expire: False")
	if g.ci.User != "root" {
		t.line("users:")
		t.line("  - default")
	}
	if !g.ci.NoUpgrade {
		t.line("package_upgrade: true")
	}
	return t.String()
}

// names are the host's name without and with its domain.
func (g Guest) names() (host, fqdn string) {
	name := cmp.Or(g.conf.Name(), "VM"+g.id.String())
	host, _, dotted := strings.Cut(name, ".")
	if !dotted && len(g.ci.SearchDomains) > 0 {
		return host, name + "." + g.ci.SearchDomains[0]
	}
	return host, name
}

// Network is the network configuration in the form that the drive's format wants.
func (g Guest) Network() string {
	if g.Format() == NoCloud {
		return g.networkV1()
	}
	return g.interfaces()
}

// meta is the identity of this configuration: whoever meets another one than last time takes itself for a new machine.
func (g Guest) meta(user, network string) string {
	sum := sha1.Sum([]byte(user + network)) //nolint:gosec // see the import
	id := hex.EncodeToString(sum[:])
	switch {
	case g.Format() == NoCloud:
		return "instance-id: " + id + "\n"
	case g.conf.Windows():
		return g.windowsMeta(id)
	}
	return "{\n     \"uuid\": \"" + id + "\",\n     \"network_config\": { \"content_path\": \"/content/0000\" }\n}\n"
}

// dns is who is asked for names, and where names without a domain are looked for.
func (g Guest) dns() (servers, domains []string) {
	servers, domains = g.ci.NameServers, g.ci.SearchDomains
	defaults := cmp.Or(g.private, &g.node)
	if len(servers) == 0 {
		servers = defaults.NameServers
	}
	if len(domains) == 0 && defaults.SearchDomain != "" {
		domains = []string{defaults.SearchDomain}
	}
	return servers, domains
}
