//go:build lab && clients

package labtest

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// requireClient skips a test whose client is not installed.
func requireClient(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%s is not installed; run `sudo make setup-full`", program)
	}
}

// powerButtonProgram is real-mode code that enables the ACPI power button, waits for it, and powers off.
func powerButtonProgram() []byte {
	return []byte{
		0xba, 0x02, 0x06, 0xb8, 0x00, 0x01, 0xef, // out PM1_EN, PWRBTN_EN
		0xfb, 0xf4, // wait: sti; hlt
		0xba, 0x00, 0x06, 0xed, 0xf6, 0xc4, 0x01, // test PM1_STS, PWRBTN_STS
		0x74, 0xf5, // jz wait
		0xba, 0x04, 0x06, 0xb8, 0x00, 0x20, 0xef, // out PM1_CNT, SLP_EN
		0xeb, 0xfe, // jmp $
	}
}

// powerButtonDisk is a disk that boots powerButtonProgram.
func powerButtonDisk() []byte {
	disk := make([]byte, 1<<20)
	copy(disk, powerButtonProgram())
	disk[510], disk[511] = 0x55, 0xaa
	return disk
}

// powerButtonISO is a CD that boots powerButtonProgram by El Torito, without emulation. It has no files.
func powerButtonISO() []byte {
	const size, record, catalog, image = 2048, 17, 19, 20
	iso := make([]byte, 32*size)
	copy(iso[16*size:], "\x01CD001\x01")
	copy(iso[record*size:], "\x00CD001\x01EL TORITO SPECIFICATION")
	iso[record*size+71] = catalog
	copy(iso[18*size:], "\xffCD001\x01")
	entries := iso[catalog*size:]
	entries[0] = 1                         // the validation entry,
	copy(entries[28:], "\xaa\x55\x55\xaa") // its checksum and signature
	entries[32], entries[38] = 0x88, 4     // bootable, four sectors of 512 bytes
	entries[40] = image
	copy(iso[image*size:], powerButtonDisk()[:512])
	return iso
}

// TestThirdPartyClientsPacker builds templates with Debian's Packer. Packer uploads the ISO again in each build, and
// configures a template without waiting for the task that creates it.
func TestThirdPartyClientsPacker(t *testing.T) {
	requireClient(t, "packer")
	r := fresh(t, "packer", 1)
	r.Must("n1", "cluster create packer --node-name pve")
	r.onNode("chpasswd <<<root:" + suitePassword)
	r.onNode("mkdir -p /var/lib/vz")
	r.Must("n1", "storage add dir local --path /var/lib/vz --content images,iso")
	iso := powerButtonISO()
	testutil.Must(t, os.WriteFile(filepath.Join(r.NAS(), "installer.iso"), iso, 0o644))
	testutil.Must(t, os.WriteFile(filepath.Join(r.NAS(), "base.raw"), powerButtonDisk(), 0o644))
	r.serveNAS("8099")

	for _, id := range []int{600, 601} {
		r.packerBuild(id, map[string]any{
			"type": "proxmox-iso", "iso_url": "http://127.0.0.1:8099/installer.iso", "iso_storage_pool": "local",
			"iso_checksum": fmt.Sprintf("sha256:%x", sha256.Sum256(iso)),
			"cloud_init":   true, "cloud_init_storage_pool": "local", "boot_wait": "1s",
			"boot_command": []string{"a<enter>"},
			"disks": []map[string]string{{
				"type": "scsi", "disk_size": "1G", "storage_pool": "local", "storage_pool_type": "directory",
				"format": "qcow2",
			}},
		}, "cloudinit", "base-"+fmt.Sprint(id), "installer.iso,media=cdrom,size=")
	}

	r.Must("n1", "vm create 610 --name base --memory 64 --net0 virtio,bridge=vmbr0 --scsi0 local:0,"+
		"import-from=/srv/nas/base.raw")
	r.Must("n1", "vm template 610")
	r.packerBuild(611, map[string]any{"type": "proxmox-clone", "clone_vm": "base"}, "base-611")
}

// serveNAS serves the shared directory over HTTP on the node's loopback interface until the test ends.
func (r *testLab) serveNAS(port string) {
	r.t.Helper()
	ctx, stop := context.WithCancel(r.t.Context())
	server := r.Exec(ctx, "n1", "python3", "-m", "http.server", "--bind", "127.0.0.1", "--directory", "/srv/nas", port)
	testutil.Must(r.t, server.Start())
	r.t.Cleanup(func() {
		stop()
		_ = server.Wait() // it was killed
	})
	r.Eventually("the HTTP server listens", waitTimeout, func() error {
		return r.Exec(ctx, "n1", "bash", "-c", ": </dev/tcp/127.0.0.1/"+port).Run()
	})
}

// packerBuild builds template id on the node, and checks that its configuration has all the wanted texts.
func (r *testLab) packerBuild(id int, builder map[string]any, want ...string) {
	r.t.Helper()
	name := fmt.Sprintf("template-%d", id)
	maps.Copy(builder, map[string]any{
		"proxmox_url": "https://127.0.0.1:8006/api2/json", "insecure_skip_tls_verify": true, "username": "root@pam",
		"password": suitePassword, "node": "pve", "vm_id": id, "vm_name": "building", "template_name": name,
		"memory":       64,
		"communicator": "none", "network_adapters": []map[string]string{{"model": "virtio", "bridge": "vmbr0"}},
	})
	// The shutdown must not begin before the guest has enabled the power button.
	booted := fmt.Sprintf("until sauh vm monitor %d i/h 0x602 | grep -q 0x0100; do sleep 0.2; done", id)
	template, err := json.Marshal(map[string]any{
		"builders":     []any{builder},
		"provisioners": []any{map[string]any{"type": "shell-local", "inline": []string{booted}}},
	})
	testutil.Must(r.t, err)
	testutil.Must(r.t, os.WriteFile(filepath.Join(r.NAS(), "packer.json"), template, 0o644))
	// Without CHECKPOINT_DISABLE, Packer asks its vendor for the newest version.
	out, err := r.Exec(r.ctx(2*time.Minute), "n1", "env", "CHECKPOINT_DISABLE=1", "HOME=/srv/nas", "no_proxy=127.0.0.1",
		"PACKER_CACHE_DIR=/srv/nas/packer-cache", "packer", "build",
		"-color=false", "/srv/nas/packer.json").CombinedOutput()
	if err != nil {
		r.t.Fatalf("packer build of %s: %v\n%s", name, err, out)
	}
	config := r.Must("n1", fmt.Sprintf("qm config %d", id)).out
	for _, text := range append(want, "template: 1", "name: "+name) {
		if !strings.Contains(config, text) {
			r.t.Errorf("no %q in the configuration of %s:\n%s", text, name, config)
		}
	}
}
