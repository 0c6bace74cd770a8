//go:build vm

package containers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	runDir      = "/run/containers"
	hangTimeout = 5 * time.Minute
	guest       = model.VMID(200)
)

func TestMain(m *testing.M) {
	ids := []byte("root:100000:65536\n")
	err := errors.Join(os.WriteFile("/etc/subuid", ids, 0o644), os.WriteFile("/etc/subgid", ids, 0o644),
		os.Chmod("/", 0o755), os.MkdirAll("/etc/lvm", 0o755), os.Setenv("DM_DISABLE_UDEV", "1"),
		os.WriteFile("/etc/lvm/lvm.conf", []byte("activation { monitoring = 0 }\n"), 0o644),
		sys.Mount{Source: "devpts", Target: "/dev/pts", Type: "devpts"}.Do())
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// host runs a shell script on the node.
func host(t *testing.T, format string, args ...any) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", fmt.Sprintf(format, args...)).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", format, err, out)
	}
	return strings.TrimSpace(string(out))
}

// installSystem writes a BusyBox system to a directory.
func installSystem(t *testing.T, dir string) {
	t.Helper()
	host(t, `cd %s; mkdir bin sbin etc proc sys dev; cp /usr/bin/busybox bin; ln -s busybox bin/sh
		ln -s /bin/busybox sbin/init; echo '::shutdown:/bin/sh -c "kill -9 -1"' >etc/inittab
		echo root:x:0:0::/:/bin/sh >etc/passwd`, dir)
}

func pathOf(root *os.File, name string) string {
	return filepath.Join(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), root.Fd()), name)
}

func imageOf(t *testing.T, d storage.Driver, volume string) lxc.Image {
	t.Helper()
	a := testutil.Value(d.Attach(t.Context(), volume))(t)
	return lxc.Image{Path: a.Path, Format: a.Format}
}

func mountOf(t *testing.T, d storage.Driver, key, volume, path string) lxc.Mount {
	t.Helper()
	gauge := testutil.Value(d.(storage.Viewer).Gauge(t.Context(), volume))(t)
	return lxc.Mount{Key: key, Volume: volume, Path: path, Image: imageOf(t, d, volume), Direct: true, Gauge: &gauge}
}

type container struct {
	*lxc.Process
	t *testing.T
}

func start(t *testing.T, mounts ...lxc.Mount) container {
	t.Helper()
	group := sys.Cgroup("/sys/fs/cgroup").Child("guests").Child(guest.String())
	testutil.Must(t, group.Create())
	p := testutil.Value(lxc.Start(t.Context(), lxc.Spec{
		VMID: guest, RunDir: runDir, Hostname: "box", IDMap: lxc.DefaultIDMap(), Limits: lxc.Limits{MemoryMiB: 256},
		HaltSignal: "SIGUSR2", Mounts: mounts,
	}, string(group), lxc.StartOptions{Logf: t.Logf}))(t)
	c := container{p, t}
	t.Cleanup(c.stop)
	for _, m := range p.Spec().Mounts {
		if !m.Direct {
			t.Fatalf("%s is not direct", m.Key)
		}
	}
	return c
}

func (c container) stop() {
	if c.Running() {
		testutil.Must(c.t, errors.Join(c.Stop(context.Background(), hangTimeout), c.Cleanup()))
	}
}

func (c container) sh(script string) string {
	c.t.Helper()
	var out bytes.Buffer
	status, err := c.Exec(c.t.Context(), lxc.Command{Args: []string{"/bin/sh", "-ec", script}}, nil, &out, &out)
	if err != nil || status != 0 {
		c.t.Fatalf("%s: status %d, %v: %s", script, status, err, &out)
	}
	return strings.TrimSpace(out.String())
}

// capture takes a view of each volume, like a backup, and calls f with their files after the container has run change.
func (c container) capture(d storage.Driver, change string, f func(root *os.File)) {
	t, ctx, viewer := c.t, c.t.Context(), d.(storage.Viewer)
	t.Helper()
	mounts := c.Spec().Mounts
	testutil.Must(t, c.FreezeFilesystems(ctx))
	for _, m := range mounts {
		testutil.Must(t, viewer.CreateView(ctx, m.Volume, m.Key))
	}
	testutil.Must(t, c.ThawFilesystems(ctx))
	c.sh(change)
	var volumes []lxc.TreeVolume
	for _, m := range mounts {
		view := testutil.Value(viewer.AttachView(ctx, m.Volume, m.Key))(t)
		volumes = append(volumes,
			lxc.TreeVolume{Key: m.Key, Path: m.Path, Image: lxc.Image{Path: view.Path, Format: view.Format}})
	}
	testutil.Must(t, lxc.ViewTree(ctx, t.TempDir(), volumes, lxc.DefaultIDMap(), func(root *os.File) error {
		f(root)
		return nil
	}))
	for _, m := range mounts {
		testutil.Must(t, viewer.DeleteView(ctx, m.Volume, m.Key))
	}
}

func want(t *testing.T, what, got, expected string) {
	t.Helper()
	if got != expected {
		t.Errorf("%s: got %q, want %q", what, got, expected)
	}
}
