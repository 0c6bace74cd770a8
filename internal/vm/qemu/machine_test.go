package qemu

import (
	"slices"
	"strings"
	"testing"
)

func TestOnlyAnEFIDiskInCephGetsAWriteBackCache(t *testing.T) {
	for id, want := range map[string]bool{efiDisk: true, "scsi0": false} {
		r, err := parseRBD(fileNode(Disk{ID: id, Path: "rbd:pool/vm-100-disk-0:id=sauh"}).text("conf"))
		if err != nil || r.user != "sauh" || slices.Contains(r.options, "rbd_cache_policy = writeback") != want {
			t.Errorf("%s: %+v, %v", id, r, err)
		}
	}
}

func TestFirmwareAndTPMErrorsNameTheirRemedy(t *testing.T) {
	s := Spec{VMID: 100, Firmware: firmware2M, Disks: []Disk{{ID: tpmState}}}
	const output = "swtpm: Could not open file: Permission denied\nqemu-system-x86_64: tpm-emulator: CMD_INIT failed\n"
	for want, err := range map[string]error{
		"--efidisk0 STORAGE:1,efitype=4m": s.missingFirmware(),
		"apparmor_parser -R":              explainTPM(s, output, "swtpm (enforce)\n"),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if err := explainTPM(s, output, "swtpm (complain)\n"); err == nil || strings.Contains(err.Error(), "AppArmor") {
		t.Errorf("without an enforced profile: %v", err)
	}
}
