// Package answer installs a node without questions, from Proxmox VE's answer.toml with two more sections.
// docs/reference/answer-file.md describes the format.
//
// Invariant: every error about the file names its field, and comes before the first write to a disk. Start reading
// with [Parse], then [File.Plan].
package answer

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/installer"
)

// File is an answer file, checked as far as that is possible without the machine.
type File struct {
	// Notices name the fields that have no effect.
	Notices                 []string
	PowerOff, RebootOnError bool

	plan                       installer.Plan
	dhcp, nameFromDHCP         bool
	disk                       string
	disks, mgmtNIC, clusterNIC filter
	overwrite                  bool
	join                       api.PasswordJoin
	hookURL                    string
	hookFingerprint            []byte
}

// Parse reads an answer file.
func Parse(data []byte) (*File, error) {
	f, err := decode(data)
	if err != nil {
		return nil, err
	}
	a := &File{}
	a.network(f)
	a.global(f)
	a.password(f)
	a.diskSetup(f)
	a.clusterNetwork(f)
	a.membership(f)
	a.firstBoot(f)
	a.plan.Serial = strings.TrimPrefix(f.choice("console.serial", "none", "ttyS0", "ttyS1", "ttyS2", "ttyS3"), "none")
	f.refuse("is not supported; remove it", slices.Concat(f.below("disk-setup.zfs."), f.below("disk-setup.btrfs."))...)
	f.refuse("is not supported; install on one NIC without a VLAN, and change the network afterwards",
		slices.Concat(f.below("network.bond."), f.below("network.vlan."))...)
	a.ignore(f, "Sauh needs no subscription", f.below("global.subscription-key")...)
	a.ignore(f, "NICs keep their usual names", f.below("network.interface-name-pinning.")...)
	return a, f.finish()
}

// ignore accepts those of the named fields that are set, with a notice.
func (a *File) ignore(f *fields, why string, names ...string) {
	for _, name := range names {
		if f.has(name) {
			a.Notices = append(a.Notices, name+" has no effect: "+why)
			delete(f.values, name)
		}
	}
}

// parseFingerprint returns a SHA-256 hash that is written with any colons and spaces, or nil.
func parseFingerprint(text string) []byte {
	sum, err := hex.DecodeString(strings.Join(strings.Fields(strings.ReplaceAll(text, ":", " ")), ""))
	if err != nil || len(sum) != 32 {
		return nil
	}
	return sum
}

// keyboards maps Proxmox VE's names to XKB layouts.
func keyboards() map[string]string {
	layouts := map[string]string{
		"en-us": "", "en-gb": "gb", "de-ch": "ch", "fr-be": "be", "fr-ca": "ca", "fr-ch": "ch:fr", "pt-br": "br",
	}
	for name := range strings.FieldsSeq("de dk es fi fr hu is it jp lt mk nl no pl pt se si tr") {
		layouts[name] = name
	}
	return layouts
}

func (a *File) global(f *fields) {
	p := &a.plan
	if a.nameFromDHCP = len(f.below("global.fqdn.")) > 0; a.nameFromDHCP {
		f.choice("global.fqdn.source", "from-dhcp")
		if !a.dhcp {
			f.fail("global.fqdn.source", `requires network.source = "from-dhcp"`)
		}
		if domain := f.text("global.fqdn.domain"); domain != "" {
			f.check("global.fqdn.domain", p.SetHostName("node."+domain))
		}
	} else {
		f.set("global.fqdn", p.SetHostName)
		if p.Node == "from-dhcp" {
			f.fail("global.fqdn", `would be the node's name; write fqdn.source = "from-dhcp" instead`)
		}
	}
	f.set("global.timezone", p.SetTimeZone)
	layouts := keyboards()
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(layouts)), func(name string) bool { return name == "en-us" })
	p.Keyboard = layouts[f.choice("global.keyboard", append([]string{"en-us"}, others...)...)]
	a.RebootOnError = f.flag("global.reboot-on-error")
	a.PowerOff = f.choice("global.reboot-mode", "reboot", "power-off") == "power-off"
	// Proxmox VE requires these two fields, so they are accepted with a notice.
	if f.text("global.country") != "" {
		a.Notices = append(a.Notices, "global.country has no effect: updates come from deb.debian.org")
	}
	if f.text("global.mailto") != "" {
		a.Notices = append(a.Notices, "global.mailto has no effect: set up notifications in the web UI")
	}
}

// passwordHash matches complete hashes of yescrypt, SHA-512, SHA-256 and bcrypt. A damaged one would lock root out.
var passwordHash = regexp.MustCompile(strings.ReplaceAll(`^\$(y\$#+\$#*\$#{43}|6\$(rounds=\d+\$)?[^$:\s]+\$#{86}|`+
	`5\$(rounds=\d+\$)?[^$:\s]+\$#{43}|2[aby]\$\d\d\$#{53})$`, "#", "[./0-9A-Za-z]"))

func (a *File) password(f *fields) {
	const plain, hashed = "global.root-password", "global.root-password-hashed"
	p := &a.plan
	if p.Hashed = f.has(hashed); p.Hashed {
		f.refuse("cannot be combined with root-password-hashed; remove one", plain)
		if p.Password = f.text(hashed); !passwordHash.MatchString(p.Password) {
			f.fail(hashed, "is not a complete password hash; create one with 'openssl passwd -6'")
		}
	} else {
		f.set(plain, p.SetPassword)
		if passwordHash.MatchString(p.Password) {
			f.fail(plain, "is a password hash; name the field root-password-hashed")
		}
	}
	for i, entry := range f.list("global.root-ssh-keys") {
		field := fmt.Sprint("global.root-ssh-keys: entry ", i+1)
		key, err := sshkeys.Clean(entry)
		f.check(field, err)
		if key = strings.TrimSpace(key); key == "" {
			f.fail(field, "is empty; paste a public key, or remove it")
		}
		p.SSHKeys += key + "\n"
	}
}

func (a *File) network(f *fields) {
	a.dhcp = f.choice("network.source", "from-dhcp", "from-answer") == "from-dhcp"
	a.mgmtNIC = f.filter("network.filter")
	if a.dhcp {
		f.refuse(`requires source = "from-answer"`, "network.cidr", "network.gateway", "network.dns")
		return
	}
	f.set("network.cidr", a.plan.SetAddress)
	f.check("network.gateway", a.plan.SetGateway(f.text("network.gateway")))
	f.check("network.dns", a.plan.SetDNS(f.text("network.dns")))
	if a.mgmtNIC.empty() {
		f.fail("network.filter", `is missing; select the NIC, as in filter.ID_NET_NAME = "eno1"`)
	}
}

func (a *File) diskSetup(f *fields) {
	a.plan.Ext4 = f.choice("disk-setup.filesystem", "xfs", "ext4") == "ext4"
	const lvm = "disk-setup.lvm."
	if f.has(lvm + "hdsize") {
		f.check(lvm+"hdsize", a.plan.SetUsedSize(f.number(lvm+"hdsize")))
	}
	a.ignore(f, "the system and the storage local share one partition, without LVM or swap",
		lvm+"swapsize", lvm+"maxroot", lvm+"maxvz", lvm+"minfree")
	a.overwrite = f.flag("disk-setup.overwrite")
	a.disks = f.filter("disk-setup.filter")
	if a.disks.empty() && f.has("disk-setup.filter-match") {
		a.Notices = append(a.Notices, "disk-setup.filter-match has no effect without a filter")
	}
	a.disks.matchAll = f.choice("disk-setup.filter-match", "any", "all") == "all"
	switch list := f.list("disk-setup.disk-list"); {
	case len(list) == 1 && list[0] != "" && a.disks.empty():
		a.disk = strings.TrimPrefix(list[0], "/dev/")
	case len(list) > 0 || a.disks.empty():
		f.fail("disk-setup.disk-list", `name exactly one disk, as in ["sda"], or use disk-setup.filter instead`)
	}
}

func (a *File) clusterNetwork(f *fields) {
	a.clusterNIC = f.filter("cluster.filter")
	if !a.clusterNIC.empty() {
		f.set("cluster.cidr", a.plan.SetClusterAddress)
	}
	f.refuse(`requires the NIC, as in filter.ID_NET_NAME = "eno2"`, "cluster.cidr")
}

func (a *File) membership(f *fields) {
	p := &a.plan
	switch {
	case f.has("cluster.create"):
		f.set("cluster.create", p.SetClusterName)
		p.HAProfile = f.choice("cluster.ha-profile", lease.ProfileDefault, lease.ProfileFast, lease.ProfileSlow)
	case f.has("cluster.join-key"):
		f.set("cluster.join-key", p.SetJoinKey)
	case f.has("cluster.join"):
		f.set("cluster.join", func(text string) (err error) {
			a.join.Host, err = p.Member(text)
			return err
		})
		if a.join.Password = f.text("cluster.password"); a.join.Password == "" {
			f.fail("cluster.password", "is missing")
		}
		f.set("cluster.fingerprint", func(text string) error {
			sum := parseFingerprint(text)
			if sum == nil {
				return errors.New(
					"is not a SHA-256 fingerprint; copy both of its lines from the member's console into one",
				)
			}
			a.join.Fingerprint = strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":")
			return nil
		})
	}
	f.refuse("use only one of create, join and join-key", "cluster.join", "cluster.join-key")
	f.refuse("requires cluster.create; a node that joins uses its cluster's profile", "cluster.ha-profile")
	f.refuse("requires cluster.join", "cluster.password", "cluster.fingerprint")
}
