package lifecycle_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// pointsTo creates a qcow2 image with an external data file, which receives all writes to the image.
func pointsTo(t *testing.T, image, other string) {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	testutil.Must(t, os.MkdirAll(filepath.Dir(image), 0o755))
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2",
		"-o", "data_file="+other+",data_file_raw=on", image, "4M").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testutil.Must(t, os.WriteFile(other, []byte("ssh-ed25519 AAAA root@n1\n"), 0o600))
}

// Sauh writes a guest's cloud-init data, as root, into an image that it recognizes by its name.
func TestCloudInitDoesNotWriteToExternalDataFile(t *testing.T) {
	for name, drive := range map[string]string{
		"an uploaded image":                         "nas:import/vm-1-cloudinit.qcow2,media=cdrom",
		"a disk whose header the guest has written": "nas:100/vm-100-cloudinit.qcow2",
	} {
		t.Run(name, func(t *testing.T) {
			n, _, d := agenttest.NewStartNode(t)
			dir, keys := n.Storage("nas", "\tshared 1"), filepath.Join(t.TempDir(), "authorized_keys")
			volume, _, _ := strings.Cut(strings.TrimPrefix(drive, "nas:"), ",")
			if !strings.HasPrefix(volume, "import/") {
				volume = "images/" + volume
			}
			pointsTo(t, filepath.Join(dir, volume), keys)
			n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nide2: "+drive+"\nciuser: eve\ncitype: opennebula\n")
			if err := n.Start(100); err == nil {
				t.Error("the guest starts")
			}
			if calls := strings.Join(d.Take(), " "); strings.Contains(calls, "qemu") {
				t.Errorf("QEMU was given the image: %s", calls)
			}
			if text, err := os.ReadFile(keys); err != nil || string(text) != "ssh-ed25519 AAAA root@n1\n" {
				t.Errorf("the file that the image names is overwritten: %d bytes, %v", len(text), err)
			}
		})
	}
}

// A volume that may not be a disk must be refused for every key and in every order of steps.
func TestImportImageCannotBeAttached(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	dir := n.Storage("nas", "\tshared 1")
	pointsTo(t, filepath.Join(dir, "import/vm-1-cloudinit.qcow2"), filepath.Join(t.TempDir(), "other"))
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	const image = "nas:import/vm-1-cloudinit.qcow2"
	for _, c := range [][2]string{
		{"cdrom", image + ",media=cdrom"},
		{"ide2", image + ",media=cdrom"},
		{"ide2", "media=cdrom,file=" + image},
		{"cdrom", "file=" + image + ",media=cdrom"},
		{"scsi3", image + ",ro=1"},
		{"efidisk0", image},
		{"CDROM", image + ",media=cdrom"},
		{"ide02", image + ",media=cdrom"},
		{"Ide2", image + ",media=cdrom"},
		{"tpmstate0", image + ",version=v2.0"},
		{"unused0", image},
	} {
		if err := n.Set("", "", c[0], c[1]); err == nil {
			t.Errorf("%s: %s is accepted: %v", c[0], c[1], n.GuestConfig(100))
		}
		if err := n.Create(101, c[0], c[1]); err == nil {
			t.Errorf("a new guest accepts %s: %s: %v", c[0], c[1], n.GuestConfig(101))
			n.Delete(model.GuestConfigKey("n1", 101))
		}
	}
	testutil.WantError(t, n.Set("", "", "cdrom", "none", "ide2", "none,media=cdrom"), model.ErrInvalid,
		"cdrom: this option is an alias of ide2, which is also set; specify only one of them")
	testutil.Must(t, n.Set("", "", "cdrom", "none,media=cdrom"))
	if got := n.GuestConfig(100)["ide2"]; got != "none,media=cdrom" {
		t.Errorf("the drive is %q", got)
	}
}

// A CD image may be named like a cloud-init volume, which is deleted when it is detached.
func TestACDIsNotDeletedBecauseOfItsName(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	dir := n.StorageFor("nas", "images,iso")
	cd := filepath.Join(dir, "template/iso/vm-100-cloudinit.iso")
	testutil.Must(t, os.MkdirAll(filepath.Dir(cd), 0o755))
	testutil.Must(t, os.WriteFile(cd, make([]byte, 4096), 0o644))
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	testutil.Must(t, n.Set("", "", "ide2", "nas:iso/vm-100-cloudinit.iso,media=cdrom"))
	_ = n.Start(100)
	testutil.Must(t, n.Set("", "ide2"))
	if text, err := os.ReadFile(cd); err != nil || strings.Trim(string(text), "\x00") != "" {
		t.Errorf("the image was written or deleted: %v", err)
	}
}

// A replacement storage of the same name, on a user's own server, could supply another script.
func TestStorageWithHookscriptCannotBeRemoved(t *testing.T) {
	for name, file := range map[string]string{
		"now":                 "hookscript: scripts:snippets/hook.sh\n",
		"as a pending change": "memory: 32\n\n[PENDING]\nhookscript: scripts:snippets/hook.sh\n",
		"in a snapshot":       "memory: 32\n\n[before]\nhookscript: scripts:snippets/hook.sh\nsnaptime: 1\n",
		"cicustom":            "cicustom: user=scripts:snippets/hook.sh\n",
	} {
		n, _, _ := agenttest.NewStartNode(t)
		n.StorageFor("scripts", "snippets")
		n.Put(model.GuestConfigKey("n1", 100), file)
		storages := n.Member.Backend.Storages
		testutil.WantError(t, storages.RemoveStorage(t.Context(), "scripts"), model.ErrBusy,
			"storage 'scripts' holds scripts:snippets/hook.sh, which guest 100 or one of its snapshots uses as "+
				"hookscript or in cicustom; remove that reference first")
		if err := storages.ChangeStorage(t.Context(), "scripts", api.StorageChange{
			Set: map[string]string{"path": t.TempDir()},
		}); err == nil {
			t.Errorf("%s: the storage gets another path", name)
		}
		n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
		testutil.Must(t, storages.RemoveStorage(t.Context(), "scripts"))
	}
}

// Writes to an image on an unmounted server cannot be detected, so only a clone or an export of its guest may copy it.
func TestDiskOnUnmountedServerIsNotImported(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1")
	n.Put(state.StorageCfgKey,
		n.Get(state.StorageCfgKey)+"nfs: vms\n\tserver 192.0.2.9\n\texport /vms\n\tclient qemu\n\n")
	err := n.Create(101, "virtio0", "nas:0,import-from=vms:100/vm-100-disk-0.raw")
	if err == nil || !strings.Contains(err.Error(), "clone its guest") {
		t.Errorf("got %v", err)
	}
}
