package pveconf_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestKnownKeys(t *testing.T) {
	for _, c := range []struct {
		key             string
		known, settable bool
	}{
		{"cores", true, true},
		{"cdrom", true, true},
		{"net31", true, true},
		{"net32", false, false},
		{"net01", false, false},
		{"net[n]", false, false},
		{"usb13", true, true},
		{"usb14", false, false},
		{"smbios1", true, true},
		{"smbios0", false, false},
		{"snaptime", true, false},
		{"digest", true, false},
		{"vmid", false, false},
	} {
		if known, settable := pveconf.Known(c.key), pveconf.Settable(c.key); known != c.known ||
			settable != c.settable {
			t.Errorf("%s: known %t, settable %t", c.key, known, settable)
		}
	}
}

func TestNormalizeMatchesProxmoxVE(t *testing.T) {
	for _, c := range [][3]string{
		{"net0", "model=virtio,macaddr=BC:24:11:00:00:01,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr0"},
		{"net0", "bridge=vmbr0,firewall=yes,virtio", "virtio,bridge=vmbr0,firewall=1"},
		{"scsi0", "size=4G,file=nas:100/a.raw,discard=on", "nas:100/a.raw,discard=on,size=4G"},
		{"ide2", "volume=none,media=cdrom", "none,media=cdrom"},
		{"efidisk0", "file=nas:1,pre-enrolled-keys=on,efitype=4m", "nas:1,efitype=4m,pre-enrolled-keys=1"},
		{"net0", "no NIC", "no NIC"},
		{"name", "Web", "Web"},
	} {
		if got := pveconf.Normalize(c[0], c[1]); got != c[2] {
			t.Errorf("%s: %s is kept as %s, want %s", c[0], c[1], got, c[2])
		}
	}
}
