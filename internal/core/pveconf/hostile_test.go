package pveconf_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A user's value stays one line and one value, whatever it contains.
func FuzzPropertyStrings(f *testing.F) {
	for key, value := range map[string]string{
		"scsi0": "nas:100/vm-100-disk-0.qcow2,discard=on,size=4G",
		"net0":  "virtio=BC:24:11:00:00:01,bridge=vmbr0,tag=5,trunks=1-3;7", "ide2": "none,media=cdrom",
		"description": "a\nargs: -x\r\n[PENDING]\n%25 \x00", "tags": "a;b",
		"smbios1": "base64=1,uuid=6e2c5f0a-3f0e-4a57-9c0d-1d2b8a5f7c11", "boot": "order=scsi0;net0",
		"cpu": "x86-64-v2-AES,flags=+aes;-pcid", "ipconfig0": "ip=192.0.2.1/24,gw=192.0.2.254",
		"sshkeys": "ssh-ed25519%20AAAA%0A", "hostpci0": "0000:01:00.0;0000:01:00.1,pcie=1",
		"usb0": "host=046d:c52b", "startup": "order=1,up=2", "vga": "std,memory=16", "cdrom": "nas:iso/a.iso",
		"args": "-device 'a b'", "affinity": "0,4-7",
	} {
		f.Add(key, value)
	}
	f.Fuzz(func(t *testing.T, key, value string) {
		g := &pveconf.Guest{}
		if err := g.Set(key, value); err != nil {
			if !errors.Is(err, model.ErrInvalid) {
				t.Errorf("%q: %q is rejected, but not as invalid: %v", key, value, err)
			}
			return
		}
		callAllAccessors(g)
		again, err := pveconf.ParseGuest(g.Bytes())
		if err != nil {
			t.Fatalf("%q: %q was accepted, but its file %q is rejected: %v", key, value, g.Bytes(), err)
		}
		if diff := cmp.Diff(g.Values(), again.Values()); diff != "" || len(again.Values()) > 1 ||
			len(again.Sections()) > 0 {
			t.Fatalf("%q: %q is read back as %q (-set +read):\n%s", key, value, again.Values(), diff)
		}
		d, err := pveconf.ParseDisk(key, value)
		if err != nil {
			return
		}
		if again, err := pveconf.ParseDisk(key, d.Props.Print(pveconf.DiskFormat())); err != nil ||
			again.Volume != d.Volume || again.ImportFrom != d.ImportFrom {
			t.Errorf("%q: %q is printed as %q: %v", key, value, d.Props.Print(pveconf.DiskFormat()), err)
		}
	})
}

// Any accepted cluster file is printed in a form that is accepted again.
func FuzzClusterFiles(f *testing.F) {
	for _, text := range []string{
		storageCfg, resourcesCfg, "ha: shutdown_policy=migrate\ncrs: ha=static\n",
		"node-affinity: a\n\tresources vm:100\n\tnodes n1:2,n2\n\tstrict 1\n",
		"resource-affinity: b\n\tresources vm:100,vm:101\n\taffinity negative\n",
		"local: 100-0\n\ttarget n2\n\tschedule */15\n", "group: g\n\tnodes n1:1,n2\n\trestricted 1\n",
		"redfish: n2-bmc\n\tnode n2\n\taddress 192.0.2.1\n\tusername sauh\n", "zfspool: z\n\tpool a/b\n",
		"rbd: c\n\tpool p\n\tmonhost 192.0.2.1\n",
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		if d, err := pveconf.ParseDatacenter(text); err == nil {
			_, _ = d.HA()
			if got := string(d.Print()); strings.TrimSuffix(got, "\n") != strings.TrimSuffix(string(text), "\n") {
				t.Errorf("datacenter.cfg %q is printed as %q", text, got)
			}
		}
		_, _ = pveconf.ParseHAGroups(text)
		_, _ = pveconf.ParseReplications(text)
		_, _ = pveconf.ParseFence(text)
		checkReparses(t, text, pveconf.ParseStorages, pveconf.PrintStorages)
		checkReparses(t, text, pveconf.ParseHAResources, pveconf.PrintHAResources)
		_, _ = pveconf.ParseHARules(text)
	})
}

func checkReparses[T any](t *testing.T, text []byte, parse func([]byte) ([]T, error), print func([]T) ([]byte, error)) {
	t.Helper()
	list, err := parse(text)
	if err != nil {
		return
	}
	printed, err := print(list)
	if err != nil {
		t.Errorf("%q was read and cannot be printed: %v", text, err)
		return
	}
	if read, err := parse(printed); err != nil || len(read) != len(list) {
		t.Errorf("%q is printed as %q, which is read as %d of %d: %v", text, printed, len(read), len(list), err)
	}
}
