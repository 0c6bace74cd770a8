package pveconf

import (
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// CloudInit holds a guest's cloud-init settings.
type CloudInit struct {
	User     string
	Password string // as stored: plain text or a crypt(3) hash
	// SSHKeys are lines of authorized_keys, decoded.
	SSHKeys []string
	Type    string // "configdrive2", "nocloud", "opennebula", or "" for the OS type's default
	// NoUpgrade skips the package upgrade at the first boot.
	NoUpgrade     bool
	Addresses     []IPConfig
	NameServers   []string
	SearchDomains []string
	Custom        CICustom
}

// IPConfig is the address configuration of a NIC: ipconfig[n].
type IPConfig struct {
	Key string // "ipconfig0"
	// IP and IP6 are an address in CIDR notation, "dhcp", "manual", "auto" (IP6 only), or "". The gateways may be "".
	IP, Gateway, IP6, Gateway6 string
}

// CICustom names the snippets that replace the generated cloud-init files. "" replaces nothing.
type CICustom struct{ Meta, Network, User, Vendor string }

// ParseIPConfig reads the value of ipconfig[n].
func ParseIPConfig(key, value string) (IPConfig, error) {
	os, err := readChecked(key, value)
	if err != nil {
		return IPConfig{}, err
	}
	return IPConfig{key, os.text("ip"), os.text("gw"), os.text("ip6"), os.text("gw6")}, nil
}

// ParseCICustom reads the value of cicustom.
func ParseCICustom(value string) (CICustom, error) {
	os, err := readChecked("cicustom", value)
	if err != nil {
		return CICustom{}, err
	}
	return CICustom{os.text("meta"), os.text("network"), os.text("user"), os.text("vendor")}, nil
}

// ParseSSHKeys reads the value of sshkeys, which is URL-encoded: one key a line. It keeps comments and invalid
// lines: the cloud-init instance ID depends on the result, and a guest with a new ID replaces its SSH host keys.
func ParseSSHKeys(value string) ([]string, error) {
	if err := Validate("sshkeys", value); err != nil {
		return nil, err
	}
	var keys []string
	for l := range strings.Lines(decodeText(value)) {
		if l = strings.TrimSpace(l); l != "" {
			keys = append(keys, l)
		}
	}
	return keys, nil
}

// CloudInit returns the guest's cloud-init settings.
func (g *Guest) CloudInit() CloudInit {
	c := CloudInit{
		User: g.value("ciuser", ""), Password: g.value("cipassword", ""), Type: g.value("citype", ""),
		NoUpgrade:   !g.flag("ciupgrade", true),
		NameServers: SplitList(g.value("nameserver", "")), SearchDomains: SplitList(g.value("searchdomain", "")),
		Addresses: g.each(ParseIPConfig, "ipconfig"),
	}
	c.SSHKeys, _ = g.one("sshkeys", ParseSSHKeys)
	c.Custom, _ = g.one("cicustom", ParseCICustom)
	return c
}

// Windows reports whether ostype is a Windows version.
func (g *Guest) Windows() bool { return strings.HasPrefix(g.OSType(), "w") }

// cloudInitOwner matches the part of a cloud-init volume's name that identifies its guest.
var cloudInitOwner = regexp.MustCompile(`(\d+/)?vm-\d+-cloudinit`)

// WithCloudInitOf returns the drive's value with its cloud-init volume replaced by that of guest id.
func (d Disk) WithCloudInitOf(id model.VMID) string {
	volume := cloudInitOwner.ReplaceAllStringFunc(d.Volume, func(name string) string {
		own := "vm-" + id.String() + "-cloudinit"
		if strings.Contains(name, "/") {
			own = id.String() + "/" + own
		}
		return own
	})
	return d.Props.Set("file", volume).Print(DiskFormat())
}

// cloudInitVolume matches the ID of a generated cloud-init volume. It excludes uploads with a similar name, such as
// nas:iso/vm-100-cloudinit.iso.
var cloudInitVolume = regexp.MustCompile(`^[^:/]+:(\d+/)?vm-\d+-cloudinit(\.(raw|qcow2))?$`)

// IsCloudInit reports whether a volume is a generated cloud-init volume, which is rewritten at each start and deleted
// with its drive.
func IsCloudInit(volume string) bool { return cloudInitVolume.MatchString(volume) }

// CloudInit reports whether d is the cloud-init drive.
func (d Disk) CloudInit() bool { return IsCloudInit(d.Volume) }
