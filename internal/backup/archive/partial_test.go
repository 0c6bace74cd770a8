package archive

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/testutil"
)

const writerVariable = "SAUH_TEST_ARCHIVE_WRITER"

func TestMain(m *testing.M) {
	if dir := os.Getenv(writerVariable); dir != "" {
		fmt.Println(writeAndHang(dir))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func makeOld(t *testing.T, paths ...string) {
	for _, path := range paths {
		testutil.Must(t, os.Chtimes(path, time.Time{}, time.Now().Add(-2*abandonedAfter)))
	}
}

// writeAndHang stops in the middle of a backup, until its input is closed.
func writeAndHang(dir string) error {
	target, err := Open(dir)
	if err != nil {
		return err
	}
	image := backuptest.NewImage(8*mib).Fill(1, 0, 8*mib)
	image.OnRead = func(offset int64, _ int) error {
		if offset < 6*mib {
			return nil
		}
		fmt.Println("hanging")
		io.Copy(io.Discard, os.Stdin)
		return errors.New("the test has ended")
	}
	src := backuptest.VM(100, 1, map[string]*backuptest.Image{disk: image})
	_, err = target.Write(context.Background(), src, backup.WriteOptions{})
	return err
}

// hangingWriter starts a writer in another process, and returns the path of its partial archive.
func hangingWriter(t *testing.T, d *directory) (path string, kill func()) {
	cmd := exec.Command(testutil.Value(os.Executable())(t))
	cmd.Env = append(os.Environ(), writerVariable+"="+d.path)
	testutil.Value(cmd.StdinPipe())(t)
	out := testutil.Value(cmd.StdoutPipe())(t)
	testutil.Must(t, cmd.Start())
	kill = func() {
		cmd.Process.Kill()
		cmd.Wait()
	}
	t.Cleanup(kill)
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "hanging\n" {
		t.Fatalf("the writer printed %q, %v", line, err)
	}
	paths := testutil.Value(filepath.Glob(d.join(".*.partial")))(t)
	if len(paths) != 1 || testutil.Value(os.Stat(paths[0]))(t).Size() == 0 {
		t.Fatalf("got %q, want one partial archive with data", paths)
	}
	return paths[0], kill
}

func TestNextBackupRemovesLeftoversOfKilledWriter(t *testing.T) {
	d := openAt(t, t.TempDir())
	earlier, _ := write(t, d, vm(0), backup.WriteOptions{})
	path, kill := hangingWriter(t, d)
	testutil.Must(t, d.Maintain(t.Context()))
	testutil.Value(os.Stat(path))(t)
	kill()
	if all := testutil.Value(d.List(t.Context()))(t); len(all) != 1 || all[0].Name != earlier {
		t.Errorf("got %+v, want only %s", all, earlier)
	}
	later, _ := write(t, d, vm(1), backup.WriteOptions{})
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the partial archive remains: %v", err)
	}
	backuptest.WantDisks(t, d, earlier, disks())
	backuptest.WantDisks(t, d, later, disks())
}

func TestOtherNodeRemovesOnlyOldUnlockedFiles(t *testing.T) {
	d := openAt(t, t.TempDir())
	d.host = hostTag("another node")
	path, kill := hangingWriter(t, d)
	n, _, _ := parsePartial(filepath.Base(path))
	testutil.Must(t, d.writeCompanion(n.file+protectedSuffix, nil)) // as if it were about to finish
	both := testutil.Value(d.files())(t)
	maintain := func(want []string) {
		t.Helper()
		testutil.Must(t, d.Maintain(t.Context()))
		wantFiles(t, d, want)
	}
	makeOld(t, path)
	maintain(both)

	// This is how a running writer appears on a file system whose locks do not reach other nodes.
	kill()
	testutil.Must(t, os.Chtimes(path, time.Time{}, time.Now()))
	maintain(both)

	makeOld(t, path)
	maintain(nil)
}

func TestMaintenanceRemovesOnlyItsOwnStrayFiles(t *testing.T) {
	d := openAt(t, t.TempDir())
	write(t, d, vm(0), backup.WriteOptions{})
	create := func(files ...string) {
		for _, file := range files {
			testutil.Must(t, os.WriteFile(d.join(file), nil, 0o600))
		}
	}
	create("renamed.vma.notes", "failed.log", "vzdump-qemu-100-2026_01_02-03_04_05.vma.dat", "other.sauh")
	want := append(testutil.Value(d.files())(t), "young.vma.sauh")
	create("gone.vma.sauh", ".a.vma.notes-123")
	for _, file := range testutil.Value(d.files())(t) {
		makeOld(t, d.join(file))
	}
	create("young.vma.sauh")
	testutil.Must(t, d.Maintain(t.Context()))
	wantFiles(t, d, want)
}

func TestAnArchiveDoesNotStayInThePageCache(t *testing.T) {
	testutil.Slow(t, "flushes 96 MiB to the disk")
	d := openAt(t, t.TempDir())
	testutil.Must(t, d.create())
	var fs unix.Statfs_t
	testutil.Must(t, unix.Statfs(d.path, &fs))
	if fs.Type == unix.TMPFS_MAGIC {
		t.Skip("the temporary directory is in memory")
	}
	f := testutil.Value(os.Create(d.join("a.vma")))(t)
	defer f.Close()
	var cached unix.Cachestat_t
	if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &cached, 0); err != nil {
		t.Skipf("cachestat needs Linux 6.5: %v", err)
	}
	w, data := &fileWriter{dir: d, file: f}, make([]byte, mib)
	for range 3 * cacheWindow / mib {
		testutil.Value(w.Write(data))(t)
	}
	testutil.Must(t, errors.Join(unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &cached, 0), w.finish(true)))
	if size := int(cached.Cache) * os.Getpagesize(); size > 2*cacheWindow {
		t.Errorf("%d bytes are cached", size)
	}
}
