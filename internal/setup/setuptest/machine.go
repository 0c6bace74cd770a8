// Package setuptest provides a simulated Debian machine for tests of `sauh init`.
package setuptest

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/setup"
)

// Interfaces is the file that Debian's installer writes for a static address.
const Interfaces = `source /etc/network/interfaces.d/*

auto lo
iface lo inet loopback

allow-hotplug ens4
iface ens4 inet static
	address 10.9.1.11/24
	gateway 10.9.1.1
`

// Debian is a new Debian installation with Sauh's package: ens4 has 10.9.1.11/24, and ens5 is not configured.
type Debian struct {
	setup.Machine
	Links []network.Interface
	// Changes are the commands and reloads that changed something.
	Changes []string
	// Units holds "is-enabled NAME" and "is-active NAME".
	Units map[string]bool
	// Udev holds the properties of NICs, as udevadm prints them.
	Udev map[string]string
	// Sabotage, if set, runs after the next reload.
	Sabotage func() error
	t        testing.TB
}

// New creates the machine in a temporary directory.
func New(t testing.TB) *Debian {
	d := &Debian{
		t: t, Units: map[string]bool{
			"is-enabled networking": true, "is-enabled chrony": true, "is-active chrony": true,
		},
	}
	d.Machine = setup.Machine{
		Root: t.TempDir(), Program: "/usr/bin/sauh", Network: d, Run: d.run,
		Interfaces: func(context.Context) ([]network.Interface, error) { return slices.Clone(d.Links), nil },
		Now:        func() time.Time { return time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC) },
	}
	d.Links = []network.Interface{{
		Name: "ens4", Kind: netconf.Eth, Addresses: []netip.Prefix{netip.MustParsePrefix("10.9.1.11/24")},
		Gateways: []netip.Addr{netip.MustParseAddr("10.9.1.1")},
	}, {Name: "ens5", Kind: netconf.Eth}}
	for name, text := range map[string]string{
		"/etc/network/interfaces": Interfaces, "/etc/hostname": "debian\n", "/proc/sys/kernel/hostname": "debian\n",
		"/etc/hosts": "127.0.0.1\tlocalhost\n127.0.1.1\tdebian\n", "/sys/class/net/ens4/address": "52:54:00:09:01:11\n",
		"/usr/sbin/ifreload": "", "/usr/sbin/chronyd": "", "/etc/chrony/sources.d/README": "",
		"/run/systemd/system/x": "",
	} {
		d.Write(name, text)
	}
	for program := range strings.FieldsSeq("lxc-start newuidmap apparmor_parser fusermount3 mke2fs xz zstd") {
		d.Write("/usr/bin/"+program, "")
	}
	d.Write("/dev/fuse", "")
	d.Write("/dev/loop-control", "")
	d.Write("/etc/subuid", "root:100000:65536\n")
	d.Write("/etc/subgid", "root:100000:65536\n")
	return d
}

// Write creates a file and its directories.
func (d *Debian) Write(name, text string) {
	d.t.Helper()
	path := filepath.Join(d.Root, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
		d.t.Fatal(err)
	}
}

// Files returns the text of all files by their absolute names.
func (d *Debian) Files() map[string]string {
	d.t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(d.Root, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		files[strings.TrimPrefix(path, d.Root)] = string(text)
		return err
	})
	if err != nil {
		d.t.Fatal(err)
	}
	return files
}

func (d *Debian) run(_ context.Context, argv ...string) ([]byte, error) {
	switch verb := argv[1]; {
	case argv[0] == "hostname":
		d.Write("/proc/sys/kernel/hostname", verb)
	case argv[0] == "udevadm":
		return []byte(d.Udev[filepath.Base(argv[len(argv)-1])]), nil
	case verb == "cat" || verb == "show":
		return nil, nil
	case strings.HasPrefix(verb, "is-") && d.Units[verb+" "+argv[2]]:
		return nil, nil
	case strings.HasPrefix(verb, "is-"):
		return nil, errors.New("exit status 3")
	case verb == "enable":
		for _, unit := range argv[2:] {
			d.Units["is-enabled "+unit], d.Units["is-active "+unit] = true, true
		}
	}
	d.Changes = append(d.Changes, strings.Join(argv, " "))
	return nil, nil
}

// Check implements setup.Network.
func (d *Debian) Check(context.Context, *netconf.Config) error { return nil }

// Reload implements setup.Network.
func (d *Debian) Reload(_ context.Context, _, to *netconf.Config, _ netconf.Host) ([]string, error) {
	d.Changes, d.Links = append(d.Changes, "reload"), nil
	for _, i := range to.Started() {
		if i.Kind != netconf.Loopback {
			d.Links = append(d.Links, network.Interface{
				Name: i.Name, Kind: i.Kind, Addresses: i.Addresses, Gateways: i.Gateways,
			})
		}
	}
	if sabotage := d.Sabotage; sabotage != nil {
		d.Sabotage = nil
		return nil, sabotage()
	}
	return nil, nil
}
