package provision_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/rogpeppe/go-internal/txtar"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// copyVolumes puts a guest's volumes on nas under the names that the import suggests, and returns its mapped file.
func (n importNode) copyVolumes(id model.VMID, file []byte) string {
	n.t.Helper()
	m := pveimport.Mapping{Storages: map[string]string{}, Targets: map[string]pveimport.Target{"nas": {}}}
	for _, r := range pveimport.References(file) {
		name, _, _ := strings.Cut(r.Volume, ":")
		m.Storages[name] = "nas"
	}
	before, after := &pveimport.Guest{ID: id, File: file}, &pveimport.Guest{ID: id, File: file}
	m.Apply([]*pveimport.Guest{before})
	var copies []string
	for _, move := range before.Moves {
		name := strings.TrimPrefix(move.To, "nas:")
		switch move.Kind { //nolint:exhaustive // the others need no copy
		case pveimport.Medium:
			n.write("template/"+name, "CD001", 0o644)
		case pveimport.Snippet:
			n.write(name, "#cloud-config\n", 0o700)
		case pveimport.Disk:
			copies = append(copies, m.CopyName(id, move))
			path := n.write("images/"+strings.TrimPrefix(copies[len(copies)-1], "nas:"), "", 0o600)
			switch {
			case move.Key == "tpmstate0": // as swtpm leaves it, shorter than its configured size
				testutil.Must(n.t, os.WriteFile(path, []byte("nilmptws"+strings.Repeat("\x00", 2232)), 0o600))
				continue
			case move.Key == "efidisk0" && filepath.Ext(path) == ".raw":
				testutil.Must(n.t, os.WriteFile(path, []byte(strings.Repeat("\x00", 40)+"_FVH"), 0o600))
				testutil.Must(n.t, os.Truncate(path, 4<<20))
				continue
			}
			size := "4M"
			if found := regexp.MustCompile(regexp.QuoteMeta(move.Volume) + `.*size=(\w+)`).
				FindSubmatch(file); found != nil {
				size = string(found[1])
			}
			testutil.Must(n.t, storage.QemuImg(n.t.Context(), nil, "create", "-f", filepath.Ext(path)[1:], path, size))
		}
	}
	m.Targets["nas"] = pveimport.Target{Volumes: copies}
	if m.Apply([]*pveimport.Guest{after}); len(after.Problems) > 0 {
		n.t.Errorf("guest %s: %q", id, after.Problems)
	}
	return string(after.File)
}

func TestTypicalGuestsOfProxmoxVECanBeImported(t *testing.T) {
	n := newImportNode(t)
	tpm := qemu.Disk{ID: "tpmstate0", Path: os.DevNull}
	if err := qemu.CheckFiles(qemu.Spec{
		Firmware: "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", Disks: []qemu.Disk{tpm},
	}); err != nil {
		t.Skip("needs the ovmf and swtpm packages: ", err)
	}
	guests, err := txtar.ParseFile("testdata/proxmox-guests.txt")
	testutil.Must(t, err)
	for files := guests.Files; len(files) > 0; files = files[2:] {
		id, err := model.ParseVMID(files[0].Name)
		testutil.Must(t, err)
		if diff := cmp.Diff(string(files[1].Data), n.report(id, n.copyVolumes(id, files[0].Data))); diff != "" {
			t.Errorf("guest %s (-want +got):\n%s", id, diff)
		}
	}
}
