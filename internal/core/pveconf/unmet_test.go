package pveconf_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestSettingsWithMissingDependencyAreReported(t *testing.T) {
	const drive, nic = "ide2: nas:vm-100-cloudinit,media=cdrom\n", "net0: virtio=BC:24:11:00:00:01\n"
	const efi = "efidisk0: nas:vm-100-disk-0,efitype=4m,pre-enrolled-keys=1\n"
	for text, want := range map[string]string{
		"ciuser: ann\nipconfig0: ip=dhcp\n":                        "ciuser|ipconfig0",
		drive + nic + "ciuser: ann\nipconfig0: ip=dhcp\n":          "",
		drive + nic + "ipconfig3: ip=10.0.0.6/24,gw=10.0.0.1\n":    "ipconfig3",
		drive + nic + "ipconfig0: ip=dhcp,gw=10.0.0.1\n":           "ipconfig0: gw",
		drive + nic + "ipconfig0: ip6=auto,gw6=fd00::1\n":          "ipconfig0: gw6",
		"vga: serial1\nserial0: socket\n":                          "vga: serial1",
		"vga: serial0\nserial0: socket\nballoon: 64\nmemory: 64\n": "",
		"balloon: 128\nmemory: 64\n":                               "balloon",
		efi:                                                        "efidisk0",
		efi + "bios: ovmf\n":                                       "efidisk0: pre-enrolled-keys",
		efi + "bios: ovmf\nmachine: pc-q35-9.0\n":                  "",
	} {
		g, err := pveconf.ParseGuest([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, unmet := range pveconf.Unmet(g) {
			got = append(got, unmet.What)
			if key, _, _ := strings.Cut(unmet.What, ":"); !pveconf.DependsOnOthers(key) {
				t.Errorf("%s is listed, but documented as independent", key)
			}
		}
		if strings.Join(got, "|") != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestIgnoredContainerNetworkSettingsAreReported(t *testing.T) {
	const nic, unmanaged = "net0: name=eth0,ip=192.0.2.3/24,ip6=dhcp", "ostype: unmanaged\n"
	for text, want := range map[string]string{
		"ostype: centos\ntimezone: host\n" + nic:            "",
		unmanaged + nic:                                     "net0: ip=192.0.2.3/24|net0: ip6=dhcp",
		unmanaged + nic + ",host-managed=1":                 "",
		unmanaged + "nameserver: 192.0.2.2\ntimezone: host": "nameserver|timezone",
		"net0: name=eth0,ip=dhcp,gw=192.0.2.1":              "net0: gw",
	} {
		g, err := pveconf.ParseContainer([]byte(text + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, unmet := range pveconf.Unmet(g) {
			got = append(got, unmet.What)
		}
		if strings.Join(got, "|") != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
