// Package cloudinit generates the files of a guest's cloud-init drive: users, keys and network configuration. The
// output matches Proxmox VE's, so that an imported guest does not consider itself a new instance.
//
// It performs no I/O; the node's defaults are passed in as a [Node]. The same input gives the same bytes, and therefore
// the same instance-id. Start reading with [Guest.Files].
package cloudinit

import (
	"cmp"
	"crypto/sha1" //nolint:gosec // Proxmox VE derives the instance-id with SHA-1; it is not used for security
	_ "embed"     // the vendor data
	"encoding/hex"
	"encoding/json"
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

// PasswordLogin makes the SSH server accept the password if it is the only line of sshkeys. It is a comment, so that
// the configuration stays valid for earlier releases and for Proxmox VE.
const PasswordLogin = "# SSH accepts the password"

// Node holds the node's DNS settings, which are the defaults for nameserver and searchdomain.
type Node struct {
	NameServers  []string
	SearchDomain string
}

// Custom holds files that replace the generated ones. A nil field replaces nothing. See pveconf.CICustom.
type Custom struct{ User, Network, Meta, Vendor []byte }

// Guest is the part of a guest's configuration that concerns cloud-init.
type Guest struct {
	id   model.VMID
	conf *pveconf.Guest
	ci   pveconf.CloudInit
	node Node
	// private, if not nil, holds the DNS settings from [Guest.WithResolver]. They replace those of node, except in the
	// instance ID.
	private *Node
	nics    []nic
}

// nic is a NIC that has an ipconfig entry.
type nic struct {
	pveconf.Net
	pveconf.IPConfig
	name string // in the guest, "eth0"
}

// New returns the cloud-init settings of a guest.
func New(id model.VMID, conf *pveconf.Guest, node Node) Guest {
	g := Guest{id: id, conf: conf, ci: conf.CloudInit(), node: node}
	for _, n := range conf.Nets() {
		index := strings.TrimPrefix(n.Key, "net")
		if i := slices.IndexFunc(g.ci.Addresses, func(a pveconf.IPConfig) bool {
			return a.Key == "ipconfig"+index
		}); i >= 0 {
			g.nics = append(g.nics, nic{n, g.ci.Addresses[i], "eth" + index})
		}
	}
	slices.SortFunc(g.nics, func(a, b nic) int { return cmp.Or(len(a.name)-len(b.name), cmp.Compare(a.name, b.name)) })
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

// Format returns citype, or the default for the guest's OS.
func (g Guest) Format() string {
	if g.ci.Type == "" && g.conf.Windows() {
		return ConfigDrive // the only one of these formats that cloudbase-init reads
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
	user, network := orGenerated(custom.User, g.UserData), orGenerated(custom.Network, g.Network)
	meta := orGenerated(custom.Meta, func() string {
		return g.meta(string(user), string(orGenerated(custom.Network, g.identifyingNetwork)))
	})
	if g.Format() == ConfigDrive {
		return "config-2", []iso9660.File{
			{Path: "openstack/latest/user_data", Data: user},
			{Path: "openstack/content/0000", Data: network},
			{Path: "openstack/latest/meta_data.json", Data: meta},
			{Path: "openstack/latest/vendor_data.json", Data: orGenerated(custom.Vendor, g.vendorData)},
		}, nil
	}
	return "cidata", []iso9660.File{
		{Path: "user-data", Data: user},
		{Path: "network-config", Data: network},
		{Path: "meta-data", Data: meta},
		{Path: "vendor-data", Data: orGenerated(custom.Vendor, g.vendorData)},
	}, nil
}

//go:embed install-agent.sh
var installAgent string

// vendorData installs the guest agent, which Debian's and Ubuntu's cloud images lack. Proxmox VE's is empty. It does
// not count for the instance ID, so a guest that cloud-init has already set up ignores it.
func (g Guest) vendorData() string {
	switch {
	case !g.conf.Agent() || g.conf.Windows():
		return ""
	case g.Format() == ConfigDrive:
		text, _ := json.Marshal(installAgent) // a string always marshals
		return string(text)
	}
	return installAgent
}

func orGenerated(custom []byte, generate func() string) []byte {
	if custom != nil {
		return custom
	}
	return []byte(generate())
}

// UserData returns the cloud-config with the host name, user and keys.
func (g Guest) UserData() string {
	t := &text{}
	host, fqdn := g.names()
	t.line("#cloud-config")
	t.line("hostname: %s", scalar(host))
	t.line("manage_etc_hosts: true")
	t.line("fqdn: %s", scalar(fqdn))
	// Older versions of cloud-init apply password and ssh_pwauth only after the SSH server has started, and then
	// restart it. They create users and write files before that.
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

// names returns the short and the fully qualified host name.
func (g Guest) names() (host, fqdn string) {
	name := cmp.Or(g.conf.Name(), "VM"+g.id.String())
	host, _, dotted := strings.Cut(name, ".")
	if !dotted && len(g.ci.SearchDomains) > 0 {
		return host, name + "." + g.ci.SearchDomains[0]
	}
	return host, name
}

// Network returns the network configuration in the drive's format.
func (g Guest) Network() string {
	if g.Format() == NoCloud {
		return g.networkV1()
	}
	return g.interfaces()
}

// meta returns the metadata with the instance ID. A guest whose instance ID changes considers itself a new machine.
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

// dns returns the name servers and search domains.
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
