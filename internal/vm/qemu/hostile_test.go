package qemu

import (
	"encoding/base64"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Users who edit a guest's configuration may not run programs on the node, so no value may inject a QEMU option. No
// shell is involved.
func TestValuesCannotInjectOptions(t *testing.T) {
	accepted := 0
	for _, evil := range []string{
		"x,EVIL=1", "x,,EVIL=1", "x;EVIL", "$(EVIL)", "`EVIL`", "x' EVIL", `x" EVIL`, "x -EVIL", "-EVIL", "x|EVIL",
		"x&EVIL", "x\\,EVIL", "../EVIL", "%2CEVIL",
	} {
		packed := base64.StdEncoding.EncodeToString([]byte(evil))
		for _, line := range []string{
			"name: %", "tags: %", "keyboard: %", "machine: %", "machine: q35,viommu=%", "cpu: %", "cpu: kvm64,flags=+%",
			"cpu: kvm64,hv-vendor-id=%", "vga: %", "vga: std,memory=%",
			"ostype: %", "bios: %", "boot: order=%", "startdate: %", "vmgenid: %", "watchdog: model=%",
			"watchdog: i6300esb,action=%", "audio0: device=%", "scsihw: %", "agent: 1,type=%",
			"net0: %=BC:24:11:00:00:01", "net0: virtio=%", "net0: virtio=BC:24:11:00:00:01,bridge=%", "virtio0: %",
			"virtio0: nas:%", "virtio0: nas:1.raw,serial=%",
			"scsi0: nas:1.raw,vendor=%", "scsi0: nas:1.raw,product=%", "scsi0: nas:1.raw,wwn=%",
			"scsi0: nas:1.raw,cache=%", "ide0: nas:1.raw,model=%",
			"smbios1: base64=1,manufacturer=" + packed, "smbios1: base64=1,serial=" + packed, "smbios1: manufacturer=%",
		} {
			text := strings.ReplaceAll(line, "%", evil) + "\n"
			g, err := pveconf.ParseGuest([]byte(text))
			if err != nil {
				continue
			}
			s, err := FromConfig(t.Context(), 100, g, "/run", TCG, node1{})
			if err != nil {
				continue
			}
			for _, arg := range Argv(s) {
				if !strings.Contains(arg, "EVIL") {
					continue
				}
				accepted++
				options := strings.ReplaceAll(arg, ",,", "") // an escaped comma
				if strings.HasPrefix(arg, "-") || !strings.HasPrefix(arg, "{") && strings.Contains(options, ",EVIL") {
					t.Errorf("%q gives QEMU the argument %q", text, arg)
				}
			}
		}
	}
	if accepted == 0 {
		t.Error("every value was rejected, so nothing was tested")
	}
}
