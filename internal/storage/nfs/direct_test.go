package nfs

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs3/nfs3test"
	"sauh.dev/sauh/internal/storage/storagetest"
)

func TestMain(m *testing.M) { os.Exit(nfs3test.Main(m)) }

func direct(t *testing.T, export string) *Direct {
	t.Helper()
	d, err := NewDirect(Config{
		Name: "store", Server: nfs3test.Server, Export: export, LateWrites: true,
		Content: []string{"images", "iso", "snippets"},
	})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// rounds returns how often a test repeats a race: all in the full test run, and a fifth of that under -short.
func rounds(all int) int {
	if testing.Short() {
		return all / 5
	}
	return all
}

func TestSuiteWithoutKernelClient(t *testing.T) {
	storagetest.Run(t, storagetest.Setup{
		StoresZeroes: true,

		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			export := nfs3test.Export(t)
			return direct(t, export), direct(t, export)
		},
		Small:     func(t *testing.T) storage.Driver { return direct(t, nfs3test.SmallExport(t)) },
		Missing:   func(t *testing.T) storage.Driver { nfs3test.Need(t); return direct(t, "/nowhere") },
		Unmounted: true,
		Parallel:  true,
	})
}

func TestUnresponsiveServerTimesOutAsUnreachable(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.QCOW2, Size: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	nfs3test.Stop(t)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = d.Attach(ctx, v.ID)
	if !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("File: %v", err)
	}
	if _, err := d.Capacity(ctx); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("Capacity: %v", err)
	}
}

// A node reports a lost storage to the others based on these probes.
func TestAnExportIsProbedWithoutAMount(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	for range 2 { // the file exists the second time
		if err := Probe(d.Place(), "n1"); err != nil {
			t.Fatal(err)
		}
	}
	if vols, err := d.List(t.Context()); err != nil || len(vols) != 0 {
		t.Errorf("the probe's file is listed: %v, %v", vols, err)
	}
	if err := Probe(direct(t, "/nowhere").Place(), "n1"); err == nil {
		t.Error("a missing export passes the probe")
	}
	nfs3test.Stop(t)
	if err := Probe(d.Place(), "n1"); err == nil {
		t.Error("an unresponsive server passes the probe")
	}
}

func TestClientSelection(t *testing.T) {
	plain := Config{Name: "nas", Server: "10.0.0.9", Export: "/srv/nas"}
	with := func(change func(*Config)) Config {
		c := plain
		change(&c)
		return c
	}
	for _, tc := range []struct {
		cfg       Config
		kernelNFS bool
		direct    bool
		refused   string
	}{
		{cfg: plain, kernelNFS: true},
		{cfg: plain, direct: true},
		{cfg: with(func(c *Config) { c.Client = ByKernel })},
		{cfg: with(func(c *Config) { c.Client = ByQEMU }), kernelNFS: true, direct: true},
		{cfg: with(func(c *Config) { c.Options = "vers=4.2" }), refused: "does not accept mount options"},
		{cfg: with(func(c *Config) { c.Server = "nas.example" }), refused: "use the IPv4 address of nas.example"},
		{cfg: with(func(c *Config) { c.Server = "fd00::9" }), refused: "use the IPv4 address"},
		{cfg: with(func(c *Config) { c.Export = "srv" }), refused: "is not a valid export path"},
	} {
		d, err := Open(tc.cfg, func() bool { return tc.kernelNFS })
		if tc.refused != "" {
			if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), tc.refused) {
				t.Errorf("%+v: %v, want %q", tc.cfg, err, tc.refused)
			}
			continue
		}
		if _, direct := d.(*Direct); err != nil || direct != tc.direct {
			t.Errorf("%+v where the kernel knows NFS: %v: %T, %v", tc.cfg, tc.kernelNFS, d, err)
		}
	}
}

// A header written by a guest must not make qemu-img open another file.
func TestImageWithForeignBackingFileIsRejected(t *testing.T) {
	export := nfs3test.Export(t)
	d := direct(t, export)
	make := func(backing, format string) string {
		t.Helper()
		v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.QCOW2, Size: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(export, "images", strings.TrimPrefix(v.ID, "store:"))
		if out, err := exec.CommandContext(t.Context(), "qemu-img", "rebase", "-u", "-f", "qcow2", "-F", format,
			"-b", backing, file).CombinedOutput(); err != nil {
			t.Fatalf("%v %s", err, out)
		}
		return v.ID
	}
	raw, err := d.Allocate(t.Context(), storage.Allocation{VMID: 101, Size: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	base, err := d.MakeBase(t.Context(), raw.ID)
	if err != nil {
		t.Fatal(err)
	}
	url := "nfs://" + nfs3test.Server + export + "/images/"
	for _, tc := range []struct{ backing, format, want string }{
		{"/etc/passwd", "raw", "a compromised guest may have modified it"},
		{url + "100/vm-100-disk-0.qcow2", "qcow2", "a compromised guest may have modified it"},
		{url + "../x/base-101-disk-0.raw", "raw", "a compromised guest may have modified it"},
		{url + "101/base-101-disk-0.raw", "qcow2", "a compromised guest may have modified it"},
		{url + "101/base-101-disk-7.raw", "raw", "which is missing"},
		{"../101/base-101-disk-0.raw", "raw", "qemu-img rebase -u"},
	} {
		id := make(tc.backing, tc.format)
		if _, err := d.Attach(t.Context(), id); !errors.Is(err, storage.ErrUnavailable) ||
			!strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s as %s: %v, want %q", tc.backing, tc.format, err, tc.want)
		}
		if err := d.Snapshot(t.Context(), id, "one"); err == nil {
			t.Errorf("%s as %s: a snapshot was made", tc.backing, tc.format)
		}
	}
	if _, err := d.Attach(t.Context(), make(url+strings.TrimPrefix(base.ID, "store:"), "raw")); err != nil {
		t.Errorf("a clone: %v", err)
	}
}

func TestISOUploadIsAtomic(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	content := strings.Repeat("0123456789", 250_000)
	file := storage.File{Content: storage.ISO, Name: "a b.iso", Size: int64(len(content))}
	if _, err := d.ReceiveFile(t.Context(), file, strings.NewReader(content)); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a name with a space: %v", err)
	}
	file.Name = "debian.iso"
	broken := errors.New("connection lost")
	if _, err := d.ReceiveFile(t.Context(), file,
		io.MultiReader(strings.NewReader(content), iotest.ErrReader(broken))); !errors.Is(err, broken) {
		t.Errorf("an interrupted stream: %v", err)
	}
	if vols, err := d.List(t.Context()); err != nil || len(vols) != 0 {
		t.Errorf("left: %v, %v", vols, err)
	}
	v, err := d.ReceiveFile(t.Context(), file, strings.NewReader(content))
	if err != nil || v.ID != "store:iso/debian.iso" || v.Size != int64(len(content)) {
		t.Fatalf("%+v, %v", v, err)
	}
	if _, err := d.ReceiveFile(t.Context(), file, strings.NewReader(content)); !errors.Is(err, storage.ErrExists) {
		t.Errorf("the same name: %v", err)
	}
	if err := d.CheckFile(t.Context(), storage.File{
		Content: storage.Import, Name: "a.qcow2",
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("an image to be imported: %v", err)
	}
	if err := d.Delete(t.Context(), v.ID); err != nil {
		t.Error(err)
	}
}

func TestAnUploadIsComparedWithAnExistingFile(t *testing.T) {
	d, f := direct(t, nfs3test.Export(t)), storage.File{Content: storage.ISO, Name: "a.iso"}
	content := strings.Repeat("iso", 1<<20)
	if _, err := d.ReceiveFile(t.Context(), f, strings.NewReader(content)); err != nil {
		t.Fatal(err)
	}
	for _, upload := range []string{content, content + "x", content[:len(content)-1] + "x"} {
		if same, err := d.HasContent(t.Context(), f, strings.NewReader(upload)); same != (upload == content) ||
			err != nil {
			t.Errorf("%d bytes: got %t, %v", len(upload), same, err)
		}
	}
}

// There is no base lock to serialize cloning and deletion.
func TestBaseIsNotDeletedDuringClone(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	for range rounds(15) {
		v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		base, err := d.MakeBase(t.Context(), v.ID)
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		var clone storage.Volume
		var cloned, deleted error
		wg.Go(func() { clone, cloned = d.Clone(t.Context(), base.ID, storage.Allocation{VMID: 101}) })
		wg.Go(func() {
			time.Sleep(rand.N(40 * time.Millisecond)) // about as long as a clone takes
			deleted = d.Delete(t.Context(), base.ID)
		})
		wg.Wait()
		if cloned == nil {
			if _, err := d.Attach(t.Context(), clone.ID); err != nil || deleted == nil {
				t.Fatalf("a clone exists although its base does not: %v, %v", deleted, err)
			}
			if err := d.Delete(t.Context(), clone.ID); err != nil {
				t.Fatal(err)
			}
		}
		if deleted != nil {
			if err := d.Delete(t.Context(), base.ID); err != nil {
				t.Fatalf("the base cannot be deleted: %v", err)
			}
		}
		if left, err := d.List(t.Context()); err != nil || len(left) > 0 {
			t.Fatalf("left: %v, %v", left, err)
		}
	}
}
