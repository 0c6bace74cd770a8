package repo

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/kopia/kopia/repo/blob"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	singlefiles "sauh.dev/sauh/internal/backup/files"
	"sauh.dev/sauh/internal/backup/guestfs"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

func TestAReadAfterCloseFailsAndIsNotDamage(t *testing.T) {
	f := newDirectoryFixture(t)
	name := f.write(100, 1, backuptest.NewImage(mib).Fill(1, 0, mib)).Info.Name
	content := testutil.Value(OpenContent(t.Context(), f.at, name))(t)
	testutil.Must(t, content.Close())
	_, err := content.Disks[0].ReadAt(make([]byte, 1), 0)
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "has been closed")
}

func TestOpenDisksReadAnyRangeAndReportLostData(t *testing.T) {
	f := newDirectoryFixture(t)
	const size = 2*segmentSize + 1000 // the second segment is empty
	image := backuptest.NewImage(size).Fill(1, segmentSize-mib, mib).Fill(2, 2*segmentSize, 1000)
	var name string
	packs := f.addedBlobs("p", func() { name = f.write(100, 1, image).Info.Name })
	disk := f.openDisks(t.Context(), testutil.Value(f.findRecord(t.Context(), name))(t))[0]
	for _, e := range [][2]int64{{0, 1}, {segmentSize - mib - 7, 2 * mib}, {2*segmentSize - 5, 1005}, {size, 0}} {
		got, want := make([]byte, e[1]), make([]byte, e[1])
		testutil.Value(disk.ReadAt(got, e[0]))(t)
		if testutil.Value(image.ReadAt(want, e[0]))(t); !bytes.Equal(got, want) {
			t.Errorf("%d bytes at %d differ", e[1], e[0])
		}
	}
	if _, err := disk.ReadAt(make([]byte, 2), size-1); err == nil {
		t.Error("a read beyond the end succeeds")
	}

	disk = f.openDisks(t.Context(), testutil.Value(f.findRecord(t.Context(), name))(t))[0]
	for _, pack := range packs {
		testutil.Must(t, os.Remove(pack))
	}
	_, err := disk.ReadAt(make([]byte, 1), segmentSize-1)
	testutil.WantErrorWith(t, err, backup.ErrCorrupt, "use another backup")
	testutil.Must(t, f.Delete(t.Context(), name))
	_, err = disk.ReadAt(make([]byte, 1), segmentSize-1)
	testutil.WantErrorWith(t, err, model.ErrNotFound, "has been deleted")
}

var singleFileMiB = flag.Int64("single-file-size", 20<<10, "size in MiB of the disk of BenchmarkRestoreOneFile")

func TestRestoringOneFileReadsLittleOfABackup(t *testing.T) {
	testutil.Slow(t, "boots the libguestfs appliance")
	restoreOneFile(t, 512)
}

// BenchmarkRestoreOneFile needs free space for twice the size.
func BenchmarkRestoreOneFile(b *testing.B) {
	percent := restoreOneFile(b, *singleFileMiB)
	figure.Of("backup/one file", percent, "%").Want("< 5 %", !b.Failed()).Report(b)
	b.ReportMetric(percent, "%-read")
	b.ReportMetric(0, "ns/op") // it would include the preparation
}

// restoreOneFile returns the percentage of a backup that a node with an empty cache reads for a small file.
func restoreOneFile(t testing.TB, sizeMiB int64) float64 {
	if !testutil.Privileged() {
		t.Skip("needs privileges to create the namespaces of the libguestfs appliance")
	}
	if err := guestfs.Installed(); err != nil {
		t.Skip(err)
	}
	const content = "127.0.0.1 localhost\n"
	at := repotest.Directory(t, "")
	backedUp := backUpImage(t, at, fullFileSystem(t, sizeMiB, content))

	var read atomic.Int64
	set := defaults()
	set.wrap = func(b backend) backend { return readCounter{b, &read} }
	at.Cache = t.TempDir()
	target := testutil.Value(open(t.Context(), at, set))(t)
	defer target.Close()
	disks := target.openDisks(t.Context(), testutil.Value(target.findRecord(t.Context(), backedUp.Info.Name))(t))
	o := backup.BrowseOptions{Cache: t.TempDir(), User: model.VMID(98).User(), Emulate: true}
	b := singlefiles.New(guestfs.Open(disks, o))
	defer b.Close()
	for _, dir := range []string{"/", "/scsi0", "/scsi0/etc"} {
		testutil.Value(b.List(t.Context(), dir))(t)
	}
	var got bytes.Buffer
	testutil.Must(t, b.Download(t.Context(), "/scsi0/etc/hosts", backup.Plain, &got))
	percent := 100 * float64(read.Load()) / float64(backedUp.Stored)
	t.Logf("read %.1f MiB (%.3f %%) of a backup that stores %d MiB of a disk of %d MiB", float64(read.Load())/mib,
		percent, backedUp.Stored/mib, sizeMiB)
	if got.String() != content || percent >= 5 {
		t.Errorf("got %q after reading %.1f %%; want %q and less than 5 %%", got.String(), percent, content)
	}

	// libguestfs reports a failed read as a damaged file, so the error must come from the repository.
	for _, pack := range testutil.Value(filepath.Glob(at.Path + "/p/*/*"))(t) {
		testutil.Must(t, os.Remove(pack))
	}
	err := b.Download(t.Context(), "/scsi0/0", backup.Plain, io.Discard)
	testutil.WantErrorWith(t, err, backup.ErrCorrupt, "is missing")
	return percent
}

// fullFileSystem returns an ext4 image that is 90 % full of random data, and has the file /etc/hosts.
func fullFileSystem(t testing.TB, sizeMiB int64, hosts string) string {
	const fileMiB = 32
	dir := t.TempDir()
	image, scratch := filepath.Join(dir, "disk.raw"), filepath.Join(dir, "file")
	run := func(argv ...string) {
		if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", argv, err, out)
		}
	}
	add := func(name string, content []byte) {
		testutil.Must(t, os.WriteFile(scratch, content, 0o600))
		run("debugfs", "-w", "-R", "write "+scratch+" "+name, image)
	}
	run("mke2fs", "-q", "-t", "ext4", "-b", "4096", image, fmt.Sprint(sizeMiB, "M"))
	random, data := rand.NewChaCha8([32]byte{}), make([]byte, fileMiB*mib)
	for i := range sizeMiB * 9 / 10 / fileMiB {
		_, _ = random.Read(data)
		add(fmt.Sprint(i), data)
	}
	run("debugfs", "-w", "-R", "mkdir etc", image)
	add("etc/hosts", []byte(hosts))
	return image
}

func backUpImage(t testing.TB, at backup.Repository, name string) backup.Result {
	file := testutil.Value(os.Open(name))(t)
	defer os.Remove(name)
	defer file.Close()
	image := fileImage{ReaderAt: file, size: testutil.Value(file.Stat())(t).Size()}
	testutil.Must(t, Init(t.Context(), at))
	target := testutil.Value(Open(t.Context(), at))(t)
	defer target.Close()
	src := backuptest.VM(100, 1, nil)
	src.Disks, src.Images[device] = []backup.Disk{{Device: device, Size: image.size}}, image
	return testutil.Value(target.Write(t.Context(), src, backup.WriteOptions{}))(t)
}

type fileImage struct {
	io.ReaderAt
	size int64
}

func (fileImage) Base() string                               { return "" }
func (i fileImage) Changes() iter.Seq2[backup.Extent, error] { return i.Data() }

func (i fileImage) Data() iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) { yield(backup.Extent{Length: i.size}, nil) }
}

type readCounter struct {
	backend
	bytes *atomic.Int64
}

func (c readCounter) get(ctx context.Context, id blob.ID, offset, length int64) ([]byte, error) {
	data, err := c.backend.get(ctx, id, offset, length)
	c.bytes.Add(int64(len(data)))
	return data, err
}
