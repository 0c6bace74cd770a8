package lxc

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func needVolumes(t testing.TB) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			t.Skip(err)
		}
	}
	testutil.NeedQEMU(t)
}

func newImage(t *testing.T, dir string, format storage.Format, size string) Image {
	t.Helper()
	img := Image{filepath.Join(dir, rand.Text()+"."+string(format)), format}
	testutil.Must(t, exec.Command("qemu-img", "create", "-q", "-f", string(format), img.Path, size).Run())
	return img
}

func pathIn(root *os.File, name string) string {
	return fmt.Sprintf("/proc/self/fd/%d/%s", root.Fd(), name)
}

func TestAVolumeIsLockedKeepsItsDataAndGrows(t *testing.T) {
	needVolumes(t)
	for _, format := range []storage.Format{storage.Raw, storage.QCOW2} {
		t.Run(string(format), func(t *testing.T) { testVolume(t, format) })
	}
}

func testVolume(t *testing.T, format storage.Format) {
	dir := t.TempDir()
	img := newImage(t, dir, format, "64M")
	data := make([]byte, 24<<20) // many concurrent write requests
	rand.Read(data)
	testutil.Must(t, WithVolume(t.Context(), dir, img, VolumeOptions{Format: true}, func(root *os.File) error {
		testutil.WantErrorWith(t, Check(t.Context(), dir, img), storage.ErrInUse, "in use by another process")
		testutil.WantErrorWith(t, Grow(t.Context(), dir, img), storage.ErrInUse, "in use by another process")
		return os.WriteFile(pathIn(root, "data"), data, 0o600)
	}))
	testutil.Must(t, exec.Command("qemu-img", "resize", "-q", "-f", string(format), img.Path, "256M").Run())
	testutil.Must(t, Grow(t.Context(), dir, img))
	testutil.Must(t, Check(t.Context(), dir, img))
	testutil.Must(t, WithVolume(t.Context(), dir, img, VolumeOptions{ReadOnly: true}, func(root *os.File) error {
		if got := testutil.Value(os.ReadFile(pathIn(root, "data")))(t); !bytes.Equal(got, data) {
			t.Error("the data has changed")
		}
		var fs unix.Statfs_t
		if testutil.Must(t, unix.Fstatfs(int(root.Fd()), &fs)); int64(fs.Blocks)*fs.Bsize < 200<<20 {
			t.Errorf("the file system has %d blocks, want more than 200 MiB", fs.Blocks)
		}
		if err := os.WriteFile(pathIn(root, "new"), nil, 0o600); !errors.Is(err, unix.EROFS) {
			t.Errorf("write to a read-only volume: %v", err)
		}
		return nil
	}))
}

func TestUnusableVolumesAreExplained(t *testing.T) {
	needVolumes(t)
	dir := t.TempDir()
	nothing := func(*os.File) error { return nil }
	err := WithVolume(t.Context(), dir, newImage(t, dir, storage.Raw, "8M"), VolumeOptions{}, nothing)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "no ext4 file system")
	err = WithVolume(t.Context(), dir, Image{filepath.Join(dir, "missing"), storage.Raw}, VolumeOptions{}, nothing)
	testutil.WantErrorWith(t, err, model.ErrNotFound, "No such file")
}

func TestAFullStorageIsReported(t *testing.T) {
	needVolumes(t)
	dir := t.TempDir()
	testutil.Must(t, unix.Mount("small", dir, "tmpfs", 0, "size=12M"))
	t.Cleanup(func() { testutil.Must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	img := newImage(t, dir, storage.Raw, "64M")
	err := WithVolume(t.Context(), t.TempDir(), img, VolumeOptions{Format: true}, func(root *os.File) error {
		return os.WriteFile(pathIn(root, "data"), []byte(strings.Repeat("x", 16<<20)), 0o600)
	})
	testutil.WantErrorWith(t, err, storage.ErrNoSpace, "storage is full")
}

func holdVolume(path string) {
	err := WithVolume(context.Background(), filepath.Dir(path), Image{path, storage.Raw}, VolumeOptions{Format: true},
		func(root *os.File) error {
			var st unix.Stat_t
			unix.Fstat(int(root.Fd()), &st)
			os.WriteFile(pathIn(root, "dirty"), make([]byte, 1<<20), 0o600)
			fmt.Println(unix.Minor(st.Dev))
			_, err := io.ReadAll(os.Stdin)
			return err
		})
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

func TestKilledProcessReleasesVolume(t *testing.T) {
	needVolumes(t)
	dir := t.TempDir()
	img := newImage(t, dir, storage.Raw, "16M")
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.Stderr = append(os.Environ(), holdEnv+"="+img.Path), os.Stderr
	defer testutil.Value(cmd.StdinPipe())(t).Close()
	out := testutil.Value(cmd.StdoutPipe())(t)
	testutil.Must(t, cmd.Start())
	var loop int
	testutil.Value(fmt.Fscan(out, &loop))(t)
	sequence := func() string {
		return string(testutil.Value(os.ReadFile(fmt.Sprintf("/sys/block/loop%d/diskseq", loop)))(t))
	}
	attached := sequence()
	cmd.Process.Kill()
	cmd.Wait()
	testutil.Eventually(t, "the loop device is detached", func() bool { return sequence() != attached })
	testutil.Eventually(t, "the image is unlocked", func() bool {
		return WithVolume(t.Context(), dir, img, VolumeOptions{}, func(*os.File) error { return nil }) == nil
	})
}

func TestNewVolumeStoresLargeXattrsAndReportsOversizedOnes(t *testing.T) {
	needVolumes(t)
	large, modified := strings.Repeat("x", 60_000), time.Unix(1e9, 0)
	archiveOf := func(count int, value string) io.Reader {
		h := &tar.Header{Name: "file", ModTime: modified, PAXRecords: map[string]string{}}
		for i := range count {
			h.PAXRecords[fmt.Sprintf("SCHILY.xattr.user.%03d", i)] = value
		}
		var out bytes.Buffer
		w := tar.NewWriter(&out)
		testutil.Must(t, errors.Join(w.WriteHeader(h), w.Close()))
		return &out
	}
	dir := t.TempDir()
	img := newImage(t, dir, storage.Raw, "64M")
	testutil.Must(t, WithVolume(t.Context(), dir, img, VolumeOptions{Format: true}, func(root *os.File) error {
		const tooMany = 500 // their names exceed one block
		err := template.Extract(t.Context(), archiveOf(tooMany, "v"), root, template.Options{})
		if errors.Is(err, template.ErrNoSpace) || !strings.Contains(fmt.Sprint(err), "extended attributes") {
			t.Errorf("too many attributes: %v", err)
		}
		var log strings.Builder
		o := template.Options{IgnoreErrors: true, Log: func(f string, args ...any) { fmt.Fprintf(&log, f, args...) }}
		err = template.Extract(t.Context(), archiveOf(tooMany, "v"), root, o)
		info := testutil.Value(os.Stat(pathIn(root, "file")))(t)
		if err != nil || !strings.Contains(log.String(), "user.") || !info.ModTime().Equal(modified) {
			t.Errorf("ignoring errors: %v, time %v, log %q", err, info.ModTime(), &log)
		}
		return template.Extract(t.Context(), archiveOf(3, large), root, template.Options{})
	}))
	testutil.Must(t, Check(t.Context(), dir, img))
	testutil.Must(t, WithVolume(t.Context(), dir, img, VolumeOptions{ReadOnly: true}, func(root *os.File) error {
		value := make([]byte, len(large))
		_, err := unix.Getxattr(pathIn(root, "file"), "user.002", value)
		if string(value) != large {
			t.Error("the attribute has changed")
		}
		return err
	}))
}
