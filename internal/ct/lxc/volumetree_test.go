package lxc

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// runIn runs a script in another process, which has inherited root.
func runIn(t *testing.T, root *os.File, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-c", "cd -P /proc/self/fd/3 2>/dev/null; "+script)
	cmd.Dir, cmd.ExtraFiles = t.TempDir(), []*os.File{root}
	out, err := cmd.Output()
	testutil.Must(t, err)
	return string(out)
}

func TestViewTreeIsReadOnlyWithUnshiftedOwners(t *testing.T) {
	needVolumes(t)
	dir := t.TempDir()
	volumes := []TreeVolume{
		{Key: "rootfs", Path: "/", Image: newImage(t, dir, storage.QCOW2, "16M")},
		{Key: "mp0", Path: "/srv/data", Image: newImage(t, dir, storage.Raw, "16M")},
	}
	testutil.Must(t, CreateTree(t.Context(), dir, volumes, func(root *os.File) error {
		runIn(t, root, "echo a > a; chown 5:6 a; echo b > srv/data/b")
		return nil
	}))
	// A volume of Proxmox VE, on a directory that does not exist.
	files, shifted := t.TempDir(), Image{filepath.Join(dir, "shifted.raw"), storage.Raw}
	testutil.Must(t, os.WriteFile(files+"/c", []byte("c\n"), 0o600))
	testutil.Must(t, os.Chown(files+"/c", 100033, 100034))
	testutil.Must(t, exec.Command("mkfs.ext4", "-q", "-O", "mmp", "-E", "root_owner=100000:100000", "-d", files,
		shifted.Path, "16M").Run())
	volumes = append(volumes, TreeVolume{Key: "mp1", Path: "/new/dir", Image: shifted})
	before := testutil.Value(os.ReadFile(volumes[0].Image.Path))(t)
	testutil.Must(t, ViewTree(t.Context(), dir, volumes, DefaultIDMap(), func(root *os.File) error {
		got := runIn(t, root,
			"stat -c %u:%g a new/dir new/dir/c; cat a srv/data/b new/dir/c; touch x || echo read-only")
		if diff := cmp.Diff("5:6\n0:0\n33:34\na\nb\nc\nread-only\n", got); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
		return nil
	}))
	if !bytes.Equal(before, testutil.Value(os.ReadFile(volumes[0].Image.Path))(t)) {
		t.Error("the view has changed the image")
	}
	testutil.Must(t, WithVolume(t.Context(), dir, volumes[1].Image, VolumeOptions{}, func(root *os.File) error {
		_, err := os.Stat(pathIn(root, "b"))
		return err
	}))
}

func TestViewTreeReplaysFileSystemJournal(t *testing.T) {
	needVolumes(t)
	dir := t.TempDir()
	img, crashed := newImage(t, dir, storage.Raw, "16M"), Image{filepath.Join(dir, "crashed.raw"), storage.Raw}
	testutil.Must(t, WithVolume(t.Context(), dir, img, VolumeOptions{Format: true}, func(root *os.File) error {
		runIn(t, root, "echo committed > a; sync a")
		return exec.Command("cp", img.Path, crashed.Path).Run()
	}))
	volumes := []TreeVolume{{Key: "rootfs", Path: "/", Image: crashed}}
	testutil.Must(t, ViewTree(t.Context(), dir, volumes, nil, func(root *os.File) error {
		if got := runIn(t, root, "cat a"); got != "committed\n" {
			t.Errorf("got %q", got)
		}
		return nil
	}))
}

func TestPrepareHookWritesToVolumeMountedAtEtc(t *testing.T) {
	s := newSpec(t)
	s.Entrypoint, s.HaltSignal = []string{"/bin/busybox", "sleep", "1000"}, "SIGKILL"
	s.Mounts = append(s.Mounts, newVolume(t, "mp0", "/etc"))
	testutil.Must(t, guestCgroup(s).Create())
	t.Cleanup(func() { testutil.Must(t, guestCgroup(s).Remove()) })
	write := func(root *os.File, _ *Spec) error {
		return os.WriteFile(pathIn(root, "etc/hostname"), []byte("prepared"), 0o644)
	}
	p, err := Start(t.Context(), s, string(guestCgroup(s)), StartOptions{Logf: t.Logf, Prepare: write})
	testutil.Must(t, err)
	defer p.Close()
	wantOutput(t, p, "cat /etc/hostname", "prepared")
	testutil.Must(t, killCgroup(t.Context(), guestCgroup(s)))
	Adopt(t.Context(), runDir, s.VMID)
	wantNothingLeft(t, s)
}
