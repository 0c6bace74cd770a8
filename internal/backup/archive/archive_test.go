package archive

import (
	"bytes"
	stdgzip "compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/backup/vma"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	mib  = 1 << 20
	disk = "drive-scsi0"
)

func need(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%s is not installed", program)
	}
}

func eachCompression(t *testing.T, test func(t *testing.T, compression string)) {
	for name, compression := range map[string]string{"none": "", zstd: zstd, gzip: gzip} {
		t.Run(name, func(t *testing.T) {
			if compression == zstd {
				need(t, zstd)
			}
			test(t, compression)
		})
	}
}

func openAt(t *testing.T, parent string) *directory {
	return testutil.Value(Open(filepath.Join(parent, "dump")))(t).(*directory)
}

func disks() map[string]*backuptest.Image {
	return map[string]*backuptest.Image{disk: backuptest.NewImage(8*mib).Fill(1, 0, 200_000).Fill(2, 7*mib, 1000)}
}

func vm(n int) backup.Source { return backuptest.VM(100, n, disks()) }

// write returns the volume name and the path of a new archive.
func write(t *testing.T, d *directory, src backup.Source, o backup.WriteOptions) (volume, path string) {
	t.Helper()
	volume = testutil.Value(d.Write(t.Context(), src, o))(t).Info.Name
	return volume, d.join(strings.TrimPrefix(volume, namePrefix))
}

func wantFiles(t *testing.T, d *directory, want []string) {
	t.Helper()
	if got := testutil.Value(d.files())(t); !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
}

func captureLog(t *testing.T) (context.Context, *strings.Builder) {
	var log strings.Builder
	return backup.WithLog(t.Context(), func(format string, args ...any) {
		fmt.Fprintf(&log, format+"\n", args...)
	}), &log
}

func TestConformance(t *testing.T) {
	eachCompression(t, func(t *testing.T, compression string) {
		dir := filepath.Join(t.TempDir(), "dump")
		backuptest.Run(t, backuptest.Place{Compression: compression, Open: func() (backup.Target, error) {
			return Open(dir)
		}})
	})
}

func TestNamesMatchProxmoxVE(t *testing.T) {
	const stamp = "2026_01_02-03_04_05"
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	for file, want := range map[string]*name{
		"vzdump-qemu-100-" + stamp + ".vma.zst":   {typ: backup.VM, vmid: 100, time: at, format: "vma.zst"},
		"vzdump-lxc-101-" + stamp + ".tar.lzo":    {typ: backup.Container, vmid: 101, time: at, format: "tar.lzo"},
		"vzdump-openvz-102-" + stamp + ".tgz":     {typ: backup.Container, vmid: 102, time: at, format: "tgz"},
		"sauh-config-" + stamp + ".dump":          {typ: backup.Cluster, time: at, format: "sauh-config"},
		"sauh-config-keep.dump":                   {typ: backup.Cluster, format: "sauh-config"},
		"vzdump-qemu-100-" + stamp + "-keep.vma":  {typ: backup.VM, vmid: 100, format: "vma"},
		"vzdump-qemu-100-" + stamp + ".1.vma":     {typ: backup.VM, vmid: 100, format: "vma"},
		"vzdump-qemu-100-2026_13_02-03_04_05.vma": {typ: backup.VM, vmid: 100, format: "vma"},
		"Büro server.vma.gz":                      {typ: backup.VM, format: "vma.gz"},
		"web.tar.bz2":                             {typ: backup.Container, format: "tar.bz2"},

		"": nil, "a.vma.notes": nil, "a.vma.dat": nil, "a.log": nil, "postgres.dump": nil, ".a.vma": nil,
		"../a.vma": nil, "sub/a.vma": nil, "a\x1b.vma": nil, "a\xff.vma": nil, "a.vma\n": nil,
	} {
		got, ok := parseName(namePrefix + file)
		got.file, got.stem = "", ""
		if ok != (want != nil) || ok && !cmp.Equal(got, *want, cmp.AllowUnexported(name{})) {
			t.Errorf("%q: got %+v, %t, want %+v", file, got, ok, want)
		}
	}
	east := at.In(time.FixedZone("east", 13*3600+60))
	n := testutil.Value(newName(backup.Manifest{Type: backup.VM, VMID: 100, Time: east}, gzip))(t)
	if want := "vzdump-qemu-100-" + stamp + ".vma.gz"; n.file != want {
		t.Errorf("got %s, want %s", n.file, want)
	}
}

func TestCompanionFilesMatchProxmoxVEAndAreDeletedWithArchive(t *testing.T) {
	d := openAt(t, t.TempDir())
	volume, path := write(t, d, vm(0), backup.WriteOptions{Compression: gzip, Notes: "a\nb", Protected: true})
	stem := "vzdump-qemu-100-" + backuptest.Time(0).Local().Format(timeLayout)
	file := stem + ".vma.gz"
	wantFiles(t, d, []string{stem + ".log", file, file + ".notes", file + ".protected", file + ".sauh"})
	if notes := testutil.Value(os.ReadFile(path + ".notes"))(t); string(notes) != "a\nb" {
		t.Errorf("got notes %q", notes)
	}
	if log := testutil.Value(os.ReadFile(d.join(stem + ".log")))(t); !bytes.Contains(log, []byte("INFO: creating")) {
		t.Errorf("got log %q", log)
	}
	_, err := d.Write(t.Context(), vm(0), backup.WriteOptions{})
	testutil.WantErrorWith(t, err, model.ErrExists, stem)
	testutil.Must(t, os.Remove(path+".protected"))
	testutil.Must(t, d.Delete(t.Context(), volume))
	wantFiles(t, d, nil)

	// The companions of an interrupted deletion do not pass to a new archive.
	testutil.Must(t, errors.Join(os.WriteFile(path+".notes", []byte("old"), 0o600),
		os.WriteFile(path+".protected", nil, 0o600)))
	write(t, d, vm(0), backup.WriteOptions{Compression: gzip})
	wantFiles(t, d, []string{stem + ".log", file, file + ".sauh"})
}

func TestOddFilesDoNotDisturbTheList(t *testing.T) {
	parent := t.TempDir()
	d := openAt(t, parent)
	volume, path := write(t, d, vm(0), backup.WriteOptions{})
	want := testutil.Value(d.List(t.Context()))(t)
	testutil.Must(t, errors.Join(
		os.WriteFile(filepath.Join(parent, "outside.vma"), []byte("not in dump"), 0o600),
		os.Symlink("../outside.vma", path+notesSuffix), os.WriteFile(path+recordSuffix, []byte("{"), 0o600),
		os.Mkdir(d.join("directory.vma"), 0o700), syscall.Mkfifo(d.join("fifo.vma"), 0o600),
		os.Symlink("loop.vma", d.join("loop.vma")), os.Symlink("nothing", d.join("dangling.vma"))))
	if diff := cmp.Diff(want, testutil.Value(d.List(t.Context()))(t)); diff != "" {
		t.Error(diff)
	}
	backuptest.WantDisks(t, d, volume, disks())
	testutil.WantErrorWith(t, d.Delete(t.Context(), "backup/../outside.vma"), model.ErrNotFound, "does not exist")
}

func TestAVanishedStorageIsNotRecreated(t *testing.T) {
	parent := t.TempDir()
	d := openAt(t, parent)
	testutil.Must(t, os.Remove(parent))
	_, listErr := d.List(t.Context())
	_, writeErr := d.Write(t.Context(), vm(0), backup.WriteOptions{})
	_, openErr := Open(d.path)
	for _, err := range []error{listErr, writeErr, openErr} {
		testutil.WantErrorWith(t, err, model.ErrUnavailable, "check the storage of "+d.path)
	}
}

func container(t *testing.T) backup.Source {
	if !testutil.Privileged() {
		t.Skip("restoring a container needs root")
	}
	root := t.TempDir()
	testutil.Must(t, os.WriteFile(filepath.Join(root, "data"), containerData(), 0o600))
	return backup.Source{
		Tree: openTree(t, root),
		Type: backup.Container, VMID: 200, Time: backuptest.Time(0),
		Files: map[string][]byte{backup.ContainerConfig: []byte("hostname: a\n")},
	}
}

func containerData() []byte {
	data := make([]byte, 200_000)
	disks()[disk].ReadAt(data, 0)
	return data
}

func openTree(t *testing.T, root string) *backup.Tree {
	f := testutil.Value(os.Open(root))(t)
	t.Cleanup(func() { f.Close() })
	return &backup.Tree{Root: f}
}

func TestAContainerIsRestored(t *testing.T) {
	eachCompression(t, func(t *testing.T, compression string) {
		d, src, root := openAt(t, t.TempDir()), container(t), t.TempDir()
		volume, path := write(t, d, src, backup.WriteOptions{Compression: compression})
		if diff := cmp.Diff(src.Manifest, testutil.Value(d.Manifest(t.Context(), volume))(t)); diff != "" {
			t.Error(diff)
		}
		testutil.Must(t, d.Read(t.Context(), volume, backup.Destination{Tree: openTree(t, root)}))
		if !bytes.Equal(testutil.Value(os.ReadFile(filepath.Join(root, "data")))(t), containerData()) {
			t.Error("the restored file differs")
		}
		if !bytes.Equal(testutil.Value(exec.Command("tar", "-xOf", path, "./data").Output())(t), containerData()) {
			t.Error("the file that tar extracts differs")
		}
	})
}

func cluster() backup.Source {
	var dump bytes.Buffer
	w := stdgzip.NewWriter(&dump)
	w.Write(containerData())
	w.Close()
	return backup.Source{
		Type: backup.Cluster, Time: backuptest.Time(0), Files: map[string][]byte{backup.ClusterDump: dump.Bytes()},
	}
}

func TestClusterDumpIsStoredUnchangedAndPrivate(t *testing.T) {
	d, src := openAt(t, t.TempDir()), cluster()
	volume, path := write(t, d, src, backup.WriteOptions{Compression: zstd})
	m, want := testutil.Value(d.Manifest(t.Context(), volume))(t), src.Files[backup.ClusterDump]
	if !bytes.Equal(testutil.Value(os.ReadFile(path))(t), want) || !bytes.Equal(m.Files[backup.ClusterDump], want) {
		t.Error("the dump has changed")
	}
	if mode := testutil.Value(os.Stat(path))(t).Mode(); mode != 0o600 {
		t.Errorf("got mode %v", mode)
	}
}

func TestDamageIsDetectedInEveryFormat(t *testing.T) {
	for typ, source := range map[string]func(*testing.T) backup.Source{
		"vm": func(*testing.T) backup.Source { return vm(0) }, "container": container,
		"cluster": func(*testing.T) backup.Source { return cluster() },
	} {
		t.Run(typ, func(t *testing.T) {
			eachCompression(t, func(t *testing.T, compression string) {
				d := openAt(t, t.TempDir())
				volume, path := write(t, d, source(t), backup.WriteOptions{Compression: compression})
				whole := testutil.Value(os.ReadFile(path))(t)
				flipped := func(at int) []byte { return slices.Concat(whole[:at], []byte{^whole[at]}, whole[at+1:]) }
				check := func(damaged ...[]byte) {
					for _, data := range damaged {
						testutil.Must(t, os.WriteFile(path, data, 0o600))
						err := d.Read(t.Context(), volume, backup.Destination{})
						testutil.WantErrorWith(t, err, backup.ErrCorrupt, filepath.Base(path))
					}
				}
				half, last := len(whole)/2, len(whole)-1
				check(nil, whole[:last], append(slices.Clone(whole), 0), flipped(0), flipped(half), flipped(last))

				if typ == "cluster" {
					return
				}
				testutil.Must(t, os.Remove(path+recordSuffix)) // as for an archive of Proxmox VE
				check(nil, whole[:5], whole[:half], flipped(0))
				if compression != "" {
					check(whole[:last], flipped(half), flipped(last))
				}
			})
		})
	}
}

func TestVerificationIsDroppedWhenTheFileChanges(t *testing.T) {
	d := openAt(t, t.TempDir())
	volume, path := write(t, d, vm(0), backup.WriteOptions{})
	verify := func(state string) {
		change := backup.Annotation{Verification: &backup.Verification{State: state}}
		testutil.Must(t, d.Annotate(t.Context(), volume, change))
	}
	listed := func() *backup.Verification { return testutil.Value(d.List(t.Context()))(t)[0].Verification }
	verify(backup.Passed)
	testutil.Must(t, os.Truncate(path, 20_000))
	if got := listed(); got != nil {
		t.Errorf("a truncated archive is listed as %+v", got)
	}
	verify(backup.Failed)
	if got := listed(); got == nil || got.State != backup.Failed {
		t.Errorf("got %+v, want a failure", got)
	}
	testutil.WantErrorWith(t, d.Read(t.Context(), volume, backup.Destination{}), backup.ErrCorrupt,
		"truncated to 20000")
}

func TestRenamedArchivesOfOtherProgramsAreRead(t *testing.T) {
	for program, extension := range map[string]string{"lzop": ".lzo", "gzip": ".gz", "bzip2": ".bz2", "cat": ""} {
		t.Run(program, func(t *testing.T) {
			need(t, program)
			d := openAt(t, t.TempDir())
			volume, path := write(t, d, vm(0), backup.WriteOptions{})
			cmd := exec.Command(program)
			cmd.Stdin = bytes.NewReader(testutil.Value(os.ReadFile(path))(t))
			data, file := testutil.Value(cmd.Output())(t), "web.vma"+extension
			testutil.Must(t, errors.Join(os.WriteFile(d.join(file), data, 0o600), d.Delete(t.Context(), volume)))
			volume = namePrefix + file
			want := []backup.Info{{Name: volume, Type: backup.VM, Format: "vma" + extension, Size: int64(len(data))}}
			if diff := cmp.Diff(want, testutil.Value(d.List(t.Context()))(t)); diff != "" {
				t.Error(diff)
			}
			backuptest.WantDisks(t, d, volume, disks())
			ctx, log := captureLog(t)
			testutil.Must(t, d.Read(ctx, volume, backup.Destination{}))
			if warned := strings.Contains(log.String(), "cannot be detected"); warned != (program == "cat") {
				t.Errorf("got log %q", log)
			}
			testutil.Must(t, os.Truncate(d.join(file), int64(len(data)-1)))
			testutil.WantErrorWith(t, d.Read(ctx, volume, backup.Destination{}), backup.ErrCorrupt, file)
		})
	}
}

func TestMissingCompressorErrorNamesPackage(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	d := openAt(t, t.TempDir())
	_, err := d.Write(t.Context(), vm(0), backup.WriteOptions{Compression: zstd})
	testutil.WantErrorWith(t, err, sys.ErrNoProgram, "apt install zstd")
	wantFiles(t, d, nil)
	testutil.Must(t, os.WriteFile(d.join("a.vma.lzo"), []byte("\x89LZO\x00\r\n\x1a\n"), 0o600))
	_, err = d.Manifest(t.Context(), "backup/a.vma.lzo")
	testutil.WantErrorWith(t, err, sys.ErrNoProgram, "apt install lzop")
}

func TestMemoryIsSkippedAndAMissingDiskIsRefused(t *testing.T) {
	d, images := openAt(t, t.TempDir()), disks()
	images[vma.VMState] = backuptest.NewImage(mib).Fill(1, 0, 100)
	volume, _ := write(t, d, backuptest.VM(100, 0, images), backup.WriteOptions{})
	got := testutil.Value(d.Manifest(t.Context(), volume))(t).Disks
	if want := []backup.Disk{{Device: disk, Size: 8 * mib}}; !slices.Equal(got, want) {
		t.Errorf("got disks %v, want %v", got, want)
	}
	backuptest.WantDisks(t, d, volume, disks())
	err := d.Read(t.Context(), volume, backup.Destination{Disks: map[string]io.WriterAt{"drive-sata0": images[disk]}})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "does not contain the disk drive-sata0")
	err = d.Read(t.Context(), volume, backup.Destination{Tree: &backup.Tree{}})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "does not fit the destination")
}

// fragmentedImage reports its data in pieces that are smaller than a cluster, and beyond the size of its disk.
type fragmentedImage struct{ *backuptest.Image }

func (f fragmentedImage) Data() iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) {
		for at := int64(100); at < 2*f.Size() && yield(backup.Extent{Offset: at, Length: 30_000}, nil); at += 40_000 {
		}
	}
}

func TestUnalignedDataIsReadOnceAndPaddedToASector(t *testing.T) {
	const size = 300_001
	d, image := openAt(t, t.TempDir()), backuptest.NewImage(size).Fill(1, 0, size)
	src := backuptest.VM(100, 0, map[string]*backuptest.Image{disk: image})
	src.Images[disk] = fragmentedImage{image}
	volume, _ := write(t, d, src, backup.WriteOptions{})
	if image.BytesRead != size {
		t.Errorf("read %d bytes", image.BytesRead)
	}
	backuptest.WantDisks(t, d, volume, map[string]*backuptest.Image{
		disk: backuptest.NewImage(300_032).Fill(1, 0, size),
	})
}

func TestFullTargetFailsBackupAndLeavesNothing(t *testing.T) {
	eachCompression(t, func(t *testing.T, compression string) {
		parent := t.TempDir()
		if err := syscall.Mount("tmpfs", parent, "tmpfs", 0, "size=1m"); err != nil {
			t.Skipf("mounting a tmpfs needs root: %v", err)
		}
		t.Cleanup(func() { testutil.Must(t, syscall.Unmount(parent, 0)) })
		d, o := openAt(t, parent), backup.WriteOptions{Compression: compression, Notes: "note", Protected: true}
		earlier, path := write(t, d, vm(0), o)
		before := testutil.Value(d.files())(t)
		wantFull := func(src backup.Source) {
			t.Helper()
			_, err := d.Write(t.Context(), src, o)
			testutil.WantErrorWith(t, err, storage.ErrNoSpace, "no space left in "+d.path)
			wantFiles(t, d, before)
		}
		wantFull(backuptest.VM(100, 1, map[string]*backuptest.Image{
			disk: backuptest.NewImage(24*mib).Fill(1, 0, 24*mib),
		}))

		// There is space for the archive and its notes, but not for its other companions.
		var fs syscall.Statfs_t
		testutil.Must(t, syscall.Statfs(parent, &fs))
		needed := roundUp(testutil.Value(os.Stat(path))(t).Size(), fs.Bsize) + fs.Bsize
		filler := make([]byte, int64(fs.Bavail)*fs.Bsize-needed)
		testutil.Must(t, os.WriteFile(filepath.Join(parent, "filler"), filler, 0o600))
		wantFull(vm(1))
		backuptest.WantDisks(t, d, earlier, disks())
	})
}
