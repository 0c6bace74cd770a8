package lxc

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func nodeMountOf(t *testing.T, s Spec) NodeMount {
	return NodeMount{Mounts: s.Mounts, IDMap: s.IDMap, Target: filepath.Join(t.TempDir(), "200", "rootfs")}
}

func stoppedMaintenance(t *testing.T, s Spec) Maintenance {
	t.Helper()
	testutil.Must(t, guestCgroup(s).Create())
	t.Cleanup(func() { testutil.Must(t, guestCgroup(s).Remove()) })
	return Maintenance{Dir: t.TempDir(), Cgroup: guestCgroup(s)}
}

func statOf(t *testing.T, path string) (st unix.Stat_t) {
	t.Helper()
	testutil.Must(t, unix.Stat(path, &st))
	return st
}

func TestAStoppedContainerIsMountedOnTheNode(t *testing.T) {
	s := newSpec(t)
	s.Mounts = append(s.Mounts, newVolume(t, "mp0", "/srv/data"))
	n, v := nodeMountOf(t, s), stoppedMaintenance(t, s)
	file := filepath.Join(n.Target, "srv/data/file")
	testutil.Must(t, v.Mount(t.Context(), n, func(_ context.Context, unmount func() error) {
		if uid := statOf(t, n.Target+"/etc/passwd").Uid; uid != 100000 {
			t.Errorf("the container's root is user %d", uid)
		}
		if pids := testutil.Value(v.Cgroup.Procs())(t); len(pids) != 2 {
			t.Errorf("the cgroup has the processes %v instead of both daemons", pids)
		}
		if err := Check(t.Context(), t.TempDir(), s.Mounts[0].Image); !errors.Is(err, storage.ErrInUse) {
			t.Errorf("a second user of the volume gets %v", err)
		}
		open := testutil.Value(os.Open(n.Target + "/etc/passwd"))(t)
		if err := unmount(); !errors.Is(err, model.ErrBusy) {
			t.Errorf("unmount with an open file: %v", err)
		}
		testutil.Must(t, errors.Join(open.Close(), os.WriteFile(file, []byte("kept"), 0o644)))
		testutil.Must(t, errors.Join(os.Chown(file, 100033, 100033), unmount()))
	}))
	if _, err := os.Stat(filepath.Dir(n.Target)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory remains: %v", err)
	}
	testutil.Must(t, WithVolume(t.Context(), v.Dir, s.Mounts[1].Image, VolumeOptions{}, func(root *os.File) error {
		text, err := os.ReadFile(pathIn(root, "file"))
		if uid := statOf(t, pathIn(root, "file")).Uid; string(text) != "kept" || uid != 33 {
			t.Errorf("the volume has %q of user %d", text, uid)
		}
		return err
	}))
}

func TestKillingCgroupEndsMountWithoutFlushingCache(t *testing.T) {
	s := newSpec(t)
	n, v := nodeMountOf(t, s), stoppedMaintenance(t, s)
	const late = "written after the freeze"
	err := v.Mount(t.Context(), n, func(ctx context.Context, _ func() error) {
		f := testutil.Value(os.Create(n.Target + "/file"))(t)
		defer f.Close()
		testutil.Value(f.WriteString(late))(t)
		testutil.Must(t, errors.Join(v.Cgroup.Freeze(), v.Cgroup.Kill()))
		<-ctx.Done()
	})
	if !errors.Is(err, errDaemonExited) {
		t.Errorf("the mount ended with %v", err)
	}
	if strings.Contains(string(testutil.Value(os.ReadFile(s.Mounts[0].Image.Path))(t)), late) {
		t.Error("cached data has reached the image")
	}
}

// allocatedBytes is the space that a volume takes on its storage.
func allocatedBytes(t *testing.T, m Mount) int64 { return statOf(t, m.Image.Path).Blocks * 512 }

func TestARunningContainerIsMountedTrimmedAndMeasured(t *testing.T) {
	const size = 8 << 20
	s := newSpec(t)
	p := start(t, s)
	n, v := nodeMountOf(t, s), Maintenance{Dir: t.TempDir(), Running: p}
	wantOutput(t, p, "busybox dd if=/dev/urandom of=/big bs=1M count=8 conv=fsync", "")
	full, before := testutil.Value(v.Space(t.Context(), s.Mounts[0]))(t), allocatedBytes(t, s.Mounts[0])
	wantOutput(t, p, "busybox rm /big", "")
	trimmed := testutil.Value(v.Trim(t.Context(), s.Mounts[0]))(t)
	freed, now := before-allocatedBytes(t, s.Mounts[0]), testutil.Value(v.Space(t.Context(), s.Mounts[0]))(t)
	if trimmed < size || freed < size/2 || now.Free-full.Free < size/2 {
		t.Errorf("trimmed %d, freed %d on the storage and %d in the volume", trimmed, freed, now.Free-full.Free)
	}
	if cpus, err := p.CPUSet(); len(cpus) == 0 {
		t.Errorf("the container has no CPUs: %v", err)
	}
	stopped := make(chan error, 1)
	testutil.Must(t, v.Mount(t.Context(), n, func(ctx context.Context, _ func() error) {
		testutil.Must(t, os.WriteFile(n.Target+"/note", []byte("from the node"), 0o644))
		wantOutput(t, p, "busybox stat -c %u:%g /note && busybox cat /note", "65534:65534\nfrom the node")
		wantOutput(t, p, "busybox touch /own && busybox chown 65534:65534 /own", "")
		if own := statOf(t, n.Target+"/own"); own.Uid != 165534 || own.Gid != 165534 {
			t.Errorf("a file of the container's nobody belongs to %d:%d", own.Uid, own.Gid)
		}
		go func() { stopped <- p.Shutdown(t.Context(), hangTimeout) }()
		<-ctx.Done()
	}))
	testutil.Must(t, errors.Join(<-stopped, p.unmountErr))
}

func TestFsckMakesRiskyRepairsOnlyOnRequest(t *testing.T) {
	s := newSpec(t)
	m, v := s.Mounts[0], stoppedMaintenance(t, s)
	testutil.Must(t, exec.Command("debugfs", "-w", "-R", "unlink /etc", m.Image.Path).Run())
	if out, err := v.Fsck(t.Context(), m, FsckOptions{}); err != nil || !strings.Contains(out, "rootfs: clean") {
		t.Errorf("without force: %v: %s", err, out)
	}
	if out, err := v.Fsck(t.Context(), m, FsckOptions{Force: true}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("with force: %v: %s", err, out)
	}
	testutil.Value(v.Fsck(t.Context(), m, FsckOptions{Repair: true}))(t)
	testutil.Must(t, Check(t.Context(), v.Dir, m.Image))
}

func TestUnmountingARunningContainerWritesOutItsVolumesOrFails(t *testing.T) {
	s := newSpec(t)
	image := s.Mounts[0].Image.Path
	store := onFaultyStorage(t, &s.Mounts[0])
	n, v := nodeMountOf(t, s), Maintenance{Dir: t.TempDir(), Running: start(t, s)}
	write := func(name, text string) error {
		return v.Mount(t.Context(), n, func(_ context.Context, unmount func() error) {
			testutil.Must(t, errors.Join(os.WriteFile(n.Target+name, []byte(text), 0o644), unmount()))
		})
	}
	const text = "written on the node without fsync"
	testutil.Must(t, write("/first", text))
	if !strings.Contains(string(testutil.Value(os.ReadFile(image))(t)), text) {
		t.Error("the data has not reached the image")
	}
	store.failWith("write", unix.ENOSPC)
	defer store.failWith("", 0)
	if err := write("/second", "held"); err == nil || !strings.Contains(err.Error(), "No space left") {
		t.Errorf("with a full storage, the result is %v", err)
	}
}
