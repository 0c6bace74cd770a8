package storages_test

import (
	"crypto/md5"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestUploadIsAtomicAndVerified(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.StorageFor("nas", "images,iso")
	files := n.Member.Backend.Files
	const content = "the image of a CD"
	hash := sha256.Sum256([]byte(content))
	right := api.Checksum{Algorithm: "sha256", Value: strings.ToUpper(hex.EncodeToString(hash[:]))}
	wrong := api.Checksum{Algorithm: "sha256", Value: strings.Repeat("0", 64)}
	upload := func(f storage.File, sum api.Checksum, r string) error {
		return n.Run(files.Upload(t.Context(), "nas", f, sum, strings.NewReader(r)))
	}
	iso := storage.File{Content: storage.ISO, Name: "debian.iso"}
	for _, c := range []struct {
		what string
		err  error
		want string
	}{
		{"a wrong checksum", upload(iso, wrong, content), "checksum mismatch: got " + strings.ToLower(right.Value)},
		{
			"half a checksum", upload(iso, api.Checksum{Algorithm: "sha256", Value: "abcd"}, content),
			"expected 64 hexadecimal digits",
		},
		{
			"a path", upload(storage.File{Content: storage.ISO, Name: "../debian.iso"}, right, content),
			"is not a valid file name",
		},
		{
			"a hidden file", upload(storage.File{Content: storage.ISO, Name: ".debian.iso"}, right, content),
			"is not a valid file name",
		},
		{
			"a space", upload(storage.File{Content: storage.ISO, Name: "a b.iso"}, right, content),
			"is not a valid file name",
		},
		{
			"a wrong extension", upload(storage.File{Content: storage.ISO, Name: "debian.qcow2"}, right, content),
			"is not a valid file name",
		},
		{
			"larger than the free space",
			upload(storage.File{Content: storage.ISO, Name: "debian.iso", Size: 1 << 60}, right, content),
			"not enough free space",
		},
		{
			"a disallowed content type", upload(storage.File{Content: storage.Import, Name: "a.qcow2"}, right, content),
			"does not allow content type import",
		},
	} {
		if c.err == nil || !strings.Contains(c.err.Error(), c.want) {
			t.Errorf("%s: %v", c.what, c.err)
		}
	}
	if left, err := filepath.Glob(filepath.Join(dir, "template/iso/*")); len(left) > 0 || err != nil {
		t.Errorf("left behind: %v %v", left, err)
	}
	testutil.Must(t, upload(iso, right, content))
	if got, err := os.ReadFile(filepath.Join(dir, "template/iso/debian.iso")); string(got) != content || err != nil {
		t.Errorf("it holds %q: %v", got, err)
	}
	if diff := cmp.Diff([]string{"nas:iso/debian.iso"}, n.Volumes("nas")); diff != "" {
		t.Error(diff)
	}

	testutil.Must(t, files.CheckFile(t.Context(), "nas", iso))
	testutil.Must(t, upload(iso, right, content))
	for _, other := range []string{"a newer image", content[:5], content + "2"} {
		testutil.WantErrorWith(t, upload(iso, api.Checksum{}, other), model.ErrExists, "exists with different content")
	}
	replacement := storage.File{Content: iso.Content, Name: iso.Name, Replace: true}
	testutil.Must(t, upload(replacement, api.Checksum{}, "a newer image"))
	if err := upload(replacement, wrong, content); err == nil {
		t.Error("a replacement with a wrong checksum was accepted")
	}
	_, err := files.Download(t.Context(), "nas", iso, api.Checksum{}, api.Source{URL: "http://127.0.0.1:1/"})
	testutil.WantError(t, err, model.ErrExists,
		"refusing to override existing file: nas:iso/debian.iso already exists: delete it first, "+
			"or choose another file name")
	if got, err := os.ReadFile(filepath.Join(dir, "template/iso/debian.iso")); string(got) != "a newer image" {
		t.Errorf("after the second upload, the file contains %q: %v", got, err)
	}
}

func TestAFileIsFetchedFromAServer(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.StorageFor("nas", "import")
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/disk.raw":
			w.Header().Set("Content-Disposition", `attachment; filename="web.raw"`)
			w.Header().Set("Content-Length", "4096")
			_, _ = w.Write(make([]byte, 4096))
		case "/short.raw":
			w.Header().Set("Content-Length", "4096")
			_, _ = w.Write(make([]byte, 100))
		default:
			http.NotFound(w, r)
		}
	}))
	defer srv.Close()
	var sum api.Checksum
	fetch := func(path, name string, any bool) error {
		return n.Run(n.Member.Backend.Files.Download(t.Context(), "nas", storage.File{
			Content: storage.Import, Name: name,
		}, sum, api.Source{URL: srv.URL + path, InsecureSkipVerify: any}))
	}
	for path, want := range map[string]string{"/none.raw": "404 Not Found", "/short.raw": "was interrupted"} {
		if err := fetch(path, "a.raw", true); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", path, err)
		}
	}
	if err := fetch("/disk.raw", "a.raw", false); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("an unknown certificate: %v", err)
	}
	sum = api.Checksum{Algorithm: "md5", Value: strings.Repeat("0", 32)}
	if err := fetch("/disk.raw", "a.raw", true); err == nil ||
		!strings.Contains(err.Error(), "the file is corrupt or is a different file, and was discarded") {
		t.Errorf("another checksum: %v", err)
	}
	if vols := n.Volumes("nas"); len(vols) > 0 {
		t.Errorf("left behind: %v", vols)
	}
	sum.Value = fmt.Sprintf("%x", md5.Sum(make([]byte, 4096)))
	file := storage.File{Content: storage.Import, Name: "a.raw"}
	upid, err := n.Member.Backend.Files.Download(t.Context(), "nas", file, sum, api.Source{
		URL: srv.URL + "/disk.raw?sig=secret", InsecureSkipVerify: true,
	})
	testutil.Must(t, n.Run(upid, err))
	lines, _, err := n.Agent.Tasks.TaskLog(t.Context(), upid, 0, 0)
	testutil.Must(t, err)
	if !slices.ContainsFunc(lines, func(l api.LogLine) bool {
		return strings.HasSuffix(l.T, "downloading "+srv.URL+"/disk.raw")
	}) {
		t.Errorf("the log is %v", lines)
	}
	if info, err := os.Stat(filepath.Join(dir, "import/a.raw")); err != nil || info.Size() != 4096 {
		t.Errorf("the file is %v: %v", info, err)
	}
	got, err := n.Member.Backend.Files.QuerySource(t.Context(), api.Source{
		URL: srv.URL + "/disk.raw", InsecureSkipVerify: true,
	})
	if want := (api.SourceInfo{Name: "web.raw", Type: "application/octet-stream", Size: 4096}); err != nil ||
		got.Name != want.Name || got.Size != want.Size {
		t.Errorf("the server reports %+v: %v", got, err)
	}
	if _, err := n.Member.Backend.Files.QuerySource(t.Context(), api.Source{
		URL: "file:///etc/shadow",
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a file URL: %v", err)
	}
}

// Pools and volume groups hold only disks, and reject an upload before the client sends data.
func TestBlockStorageRejectsUploads(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(state.StorageCfgKey, "zfspool: tank\n\tpool tank\n\tcontent images\nlvmthin: thin\n\tvgname pve\n"+
		"\tthinpool data\n\tcontent images\nrbd: fast\n\tpool vms\n\tmonhost 10.0.0.1\n\tcontent images\n")
	f := storage.File{Content: storage.ISO, Name: "debian.iso"}
	for _, name := range []string{"tank", "thin", "fast"} {
		want := "storage '" + name + "' does not support files; use a storage of type dir or nfs"
		testutil.WantError(t, n.Member.Backend.Files.CheckFile(t.Context(), name, f), model.ErrInvalid, want)
		_, err := n.Member.Backend.Files.Upload(t.Context(), name, f, api.Checksum{},
			iotest.ErrReader(errors.New("the body was read")))
		testutil.WantError(t, err, model.ErrInvalid, want)
		_, err = n.Member.Backend.Files.Download(t.Context(), name, f, api.Checksum{}, api.Source{
			URL: "http://127.0.0.1:1/",
		})
		testutil.WantError(t, err, model.ErrInvalid, want)
	}
}

func TestDiskIsImportedFromStorageImage(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	dir := n.Storage("nas", "")
	testutil.Must(t, os.MkdirAll(filepath.Join(dir, "import"), 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "import/web.raw"), make([]byte, 3<<20), 0o600))
	testutil.WantError(t, n.Create(100, "scsi0", "nas:import/web.raw"), model.ErrInvalid,
		"scsi0: nas:import/web.raw is an import image, not a disk: import it with nas:0,import-from=nas:import/web.raw")
	if err := n.Create(100, "scsi0", "nas:0,import-from=nas:import/none.raw"); err == nil ||
		!strings.Contains(err.Error(), "does not exist") {
		t.Error(err)
	}
	testutil.Must(t, n.Create(100, "scsi0", "nas:0,import-from=nas:import/web.raw", "tpmstate0", "nas:1,version=v2.0"))
	conf := n.GuestConfig(100)
	if got := conf["scsi0"] + " " +
		conf["tpmstate0"]; got != "nas:100/vm-100-disk-0.qcow2,size=3M nas:100/vm-100-disk-1.raw,size=4M,version=v2.0" {
		t.Error(got)
	}

	// A qcow2 image stays one, and can have snapshots.
	qcow2 := filepath.Join(dir, "import/web.qcow2")
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-f", "qcow2", qcow2,
		"3M").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testutil.Must(t, n.Create(101, "scsi0", "nas:0,import-from=nas:import/web.qcow2", "scsi1",
		"nas:0,import-from=nas:import/web.qcow2,format=raw", "scsi2", "nas:0,import-from="+qcow2))
	conf = n.GuestConfig(101)
	if got := conf["scsi0"] + " " + conf["scsi1"] + " " +
		conf["scsi2"]; got != "nas:101/vm-101-disk-0.qcow2,size=3M nas:101/vm-101-disk-1.raw,size=3M "+
		"nas:101/vm-101-disk-2.qcow2,size=3M" {
		t.Error(got)
	}
}
