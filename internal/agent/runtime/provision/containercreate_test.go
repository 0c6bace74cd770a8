package provision_test

import (
	"archive/tar"
	"bytes"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// createLogged creates container 100 from a template, and returns the task's log.
func createLogged(t *testing.T, n *agenttest.Node, template []byte, format string, params map[string]string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "template.tar")
	testutil.Must(t, os.WriteFile(file, template, 0o600))
	upid, err := n.Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{
		VMID: 100, Params: params, Format: format, Container: &api.ContainerSource{Template: file},
	})
	testutil.Must(t, err)
	if err := n.Run(upid, nil); err != nil && !strings.Contains(err.Error(), "WARNINGS") {
		t.Fatal(err)
	}
	n.Sync()
	lines, _, err := n.Agent.Tasks.TaskLog(t.Context(), upid, 0, 0)
	testutil.Must(t, err)
	return fmt.Sprint(lines)
}

func TestANewContainerAndItsLaterMountPointsCanBeSnapshotted(t *testing.T) {
	needContainerVolumes(t)
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "rootdir")
	log := createLogged(t, n, archive(t, "etc/os-release", "ID=void\n", "sbin/init", ""), api.FormatAuto,
		map[string]string{"rootfs": "nas:0.02", "net0": "name=eth0,ip=192.0.2.3/24"})
	if !strings.Contains(log, "WARN: net0: ip=192.0.2.3/24 has no effect") {
		t.Errorf("for an unknown distribution, the log is %s", log)
	}
	testutil.Must(t, n.Set("", "", "mp0", "nas:0.02,mp=/srv", "ostype", "centos"))
	want := []string{"nas:100/vm-100-disk-0.qcow2", "nas:100/vm-100-disk-1.qcow2"}
	if diff := cmp.Diff(want, n.Volumes("nas")); diff != "" {
		t.Error(diff)
	}
	testutil.Must(t, n.Run(n.Member.Backend.Snapshots.CreateSnapshot(t.Context(), 100,
		api.SnapshotRequest{Name: "one"})))
}

func TestMissingDefaultContainerStorageGivesAHint(t *testing.T) {
	_, err := agenttest.NewNode(t).Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{
		VMID: 100, Container: &api.ContainerSource{},
	})
	if err == nil ||
		!strings.Contains(err.Error(), "storage 'local' does not exist; use one that `sauh storage list`") {
		t.Errorf("got %v", err)
	}
}

func TestTheFormatOfAContainersVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	creator := n.Member.Editor.Creator
	for i, c := range []struct {
		options, requested string
		want               storage.Format
	}{
		{"", "", ""},
		{"", api.FormatAuto, storage.QCOW2},
		{"\tformat raw\n", api.FormatAuto, ""},
		{"\tformat qcow2\n", "raw", storage.Raw},
	} {
		name := fmt.Sprint("nas", i)
		n.Storage(name, c.options)
		if got, err := creator.ContainerFormat(name, c.requested); err != nil || got != c.want {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
	const raw, qcow2 = "nas:100/vm-100-disk-0.raw", "nas:100/vm-100-disk-1.qcow2"
	for file, want := range map[string]string{
		"rootfs: " + raw: "", "rootfs: tank:subvol-100-disk-0": api.FormatAuto,
		"rootfs: " + qcow2 + "\nmp0: " + raw + ",mp=/a": "", "rootfs: " + qcow2 + "\nmp0: /a.raw,mp=/a": api.FormatAuto,
	} {
		conf := testutil.Value(pveconf.ParseContainer([]byte(file + "\n")))(t)
		if got := creator.FormatLike(conf, "mp0"); got != want {
			t.Errorf("%q: got %q, want %q", file, got, want)
		}
	}
}

func TestMountPointsGetTheTemplatesFilesAtTheirPaths(t *testing.T) {
	needContainerVolumes(t)
	n := agenttest.NewNode(t)
	dir := n.StorageFor("nas", "rootdir")
	var template bytes.Buffer
	w := tar.NewWriter(&template)
	for _, h := range []tar.Header{
		{Name: "etc/redhat-release"},
		{Name: "sbin/init", Mode: 0o755, Size: 4},
		{Name: "var", Typeflag: tar.TypeDir, Mode: 0o750, Uid: 70},
		{Name: "var/lib/link", Typeflag: tar.TypeLink, Linkname: "sbin/init", Mode: 0o755},
		{Name: "lib", Typeflag: tar.TypeSymlink, Linkname: "usr/lib"},
	} {
		testutil.Must(t, w.WriteHeader(&h))
		testutil.Value(w.Write([]byte("init")[:h.Size]))(t)
	}
	testutil.Must(t, w.Close())
	err := createContainer(t, n, template.Bytes(), "mp0", "nas:0.02,mp=/lib")
	if err == nil || !strings.Contains(err.Error(), "use the real path") {
		t.Errorf("a mount point on a symbolic link gives %v", err)
	}

	testutil.Must(t, createContainer(t, n, template.Bytes(), "mp0", "nas:0.02,mp=/var"))
	c := containerConfig(t, n).Container()
	image := lxc.Image{Path: filepath.Join(dir, "images/100", path.Base(c.Mounts[1].Volume)), Format: storage.Raw}
	testutil.Must(t, lxc.WithVolume(t.Context(), t.TempDir(), image, lxc.VolumeOptions{ReadOnly: true},
		func(root *os.File) error {
			info := testutil.Value(root.Stat())(t)
			text, err := inroot.New(root).ReadFile("/lib/link", 100)
			got := fmt.Sprint(c.OSType, " ", info.Mode(), info.Sys().(*syscall.Stat_t).Uid, " ", string(text))
			if diff := cmp.Diff("centos drwxr-x--- 70 init", got); diff != "" {
				t.Error(diff)
			}
			return err
		}))
	if len(n.Volumes("nas")) != 2 {
		t.Errorf("the volumes are %v", n.Volumes("nas"))
	}
}
