package provision_test

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/testutil"
)

func needContainerVolumes(t *testing.T) {
	t.Helper()
	_, noLoop := os.Stat("/dev/loop-control")
	testutil.NeedQEMU(t)
	if noLoop != nil || !testutil.Privileged() {
		t.Skip("needs root and loop devices")
	}
}

// archive returns a tar file of names, each followed by its content.
func archive(t *testing.T, files ...string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for i := 0; i < len(files); i += 2 {
		testutil.Must(t, w.WriteHeader(&tar.Header{Name: files[i], Mode: 0o755, Size: int64(len(files[i+1]))}))
		_, err := io.WriteString(w, files[i+1])
		testutil.Must(t, err)
	}
	testutil.Must(t, w.Close())
	return b.Bytes()
}

func createContainer(t *testing.T, n *agenttest.Node, template []byte, params ...string) error {
	t.Helper()
	file := filepath.Join(t.TempDir(), "template.tar")
	testutil.Must(t, os.WriteFile(file, template, 0o600))
	r := api.CreateGuestRequest{
		VMID: 100, Params: map[string]string{"rootfs": "nas:0.02"},
		Container: &api.ContainerSource{Template: file, Password: "a secret"},
	}
	for i := 0; i < len(params); i += 2 {
		r.Params[params[i]] = params[i+1]
	}
	defer n.Sync()
	return n.Run(n.Member.Backend.Guests.Create(t.Context(), r))
}

func containerConfig(t *testing.T, n *agenttest.Node) *pveconf.Guest {
	t.Helper()
	conf, err := pveconf.ParseContainer([]byte(n.Get(model.CT.ConfigKey("n1", 100))))
	testutil.Must(t, err)
	return conf
}

func TestAContainerIsCreatedEditedAndDestroyed(t *testing.T) {
	needContainerVolumes(t)
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "rootdir")
	template := archive(t, "etc/os-release", "ID=alpine\n", "sbin/init", "#!/bin/sh\n")
	testutil.Must(t, createContainer(t, n, template, "net0", "name=eth0,bridge=vmbr0,ip=dhcp"))
	testutil.Must(t, n.Set("", "", "mp0", "nas:0.02,mp=/srv", "memory", "64"))

	conf := containerConfig(t, n)
	c := conf.Container()
	got := []any{
		c.Hostname, c.OSType, c.Unprivileged, c.NICs[0].MAC != "", len(n.Volumes("nas")), c.Mounts[1].Size,
		conf.MemoryMiB(),
	}
	if diff := cmp.Diff([]any{"CT100", "alpine", true, true, 2, int64(21 << 20), int64(64)}, got); diff != "" {
		t.Errorf("%s\n%s", diff, conf.Bytes())
	}
	drv, err := n.Member.Storages.Driver("nas")
	testutil.Must(t, err)
	attached, err := drv.Attach(t.Context(), c.Mounts[0].Volume)
	testutil.Must(t, err)
	image := lxc.Image{Path: attached.Path, Format: attached.Format}
	testutil.Must(t,
		lxc.WithVolume(t.Context(), t.TempDir(), image, lxc.VolumeOptions{ReadOnly: true}, func(root *os.File) error {
			shadow, err := inroot.New(root).ReadFile("/etc/shadow", 4096)
			if !bytes.HasPrefix(shadow, []byte("root:$6$")) {
				t.Errorf("/etc/shadow is %q", shadow)
			}
			return err
		}))

	testutil.Must(t, n.Set("", "mp0"))
	if unused := containerConfig(t, n).Unused(); len(unused) != 1 || unused[0].Value != c.Mounts[1].Volume {
		t.Errorf("after detaching mp0, the unused volumes are %v", unused)
	}
	testutil.Must(t, n.DestroyGuest(100))
	if left := n.Volumes("nas"); len(left) != 0 {
		t.Errorf("destroying left %v", left)
	}
}

func TestAContainerThatCannotBeCreatedLeavesNothing(t *testing.T) {
	needContainerVolumes(t)
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "rootdir")
	n.Storage("vms", "")
	good := archive(t, "sbin/init", strings.Repeat("#", 4096))
	arm := "\x7fELF\x02\x01\x01" + strings.Repeat("\x00", 9) + "\x02\x00\xb7\x00"
	for _, c := range []struct {
		want     string
		template []byte
		params   []string
	}{
		{"truncated", good[:2048], []string{"mp0", "nas:0.02,mp=/srv"}},
		{"architecture arm64", archive(t, "sbin/init", arm), nil},
		{"no /sbin/init", archive(t, "notes.txt", "text"), nil},
		{"is full", archive(t, "sbin/init", strings.Repeat("#", 12<<20)), []string{"rootfs", "nas:0.01"}},
		{"not an ID map", good, []string{"rootfs", "nas:1,idmap=u:0:0"}},
		{"number of GiB", good, []string{"rootfs", "nas:4G"}},
		{"number of GiB", good, []string{"rootfs", "nas:0"}},
		{"rootdir", good, []string{"rootfs", "vms:1"}},
		{"cannot be the root file system", good, []string{"rootfs", "/srv"}},
		{"LXC manages /proc", good, []string{"mp0", "nas:1,mp=/proc/x"}},
		{"already has the name", good, []string{"net0", "name=eth0", "net1", "name=eth0"}},
		{"already mounted at /a", good, []string{"mp0", "nas:1,mp=/a", "mp1", "nas:1,mp=/a/"}},
	} {
		if err := createContainer(t, n, c.template, c.params...); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
		if left := n.Volumes("nas"); len(left) != 0 || len(n.Member.Guests.List()) != 0 {
			t.Fatalf("%s: left volumes %v and guests %v", c.want, left, n.Member.Guests.List())
		}
	}
}

func TestRootfsAndUnprivilegedOptionsCannotBeChanged(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "rootdir")
	const file = "rootfs: nas:100/vm-100-disk-0.raw,size=1G\nunprivileged: 1\n"
	n.Put(model.CT.ConfigKey("n1", 100), file)
	for what, err := range map[string]error{
		"deleting rootfs":       n.Set("", "rootfs"),
		"an empty rootfs":       n.Set("", "", "rootfs", "nas:1"),
		"unprivileged=0":        n.Set("", "", "unprivileged", "no"),
		"deleting unprivileged": n.Set("", "unprivileged"),
		"an open quote":         n.Set("", "", "entrypoint", "sh -c 'exit"),
		"a key of VMs":          n.Set("", "", "scsi0", "nas:1"),
	} {
		if err == nil {
			t.Errorf("%s was accepted", what)
		}
	}
	if got := n.Get(model.CT.ConfigKey("n1", 100)); got != file {
		t.Errorf("the file became %q", got)
	}
}

func TestAContainerDoesNotWriteToAnotherGuestsVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "images,rootdir")
	testutil.Must(t, n.Create(101, "virtio0", "nas:1,format=raw"))
	n.Put(model.CT.ConfigKey("n1", 100), "rootfs: nas:100/vm-100-disk-0.raw,size=1G\nunprivileged: 1\n")
	const mount = "nas:101/vm-101-disk-0.raw,mp=/srv"
	testutil.WantErrorWith(t, n.Set("", "", "mp0", mount), model.ErrInvalid, "in use as virtio0 of guest 101")
	testutil.Must(t, n.Set("", "", "mp0", mount+",ro=1"))
	testutil.WantErrorWith(t, n.Set("", "", "mp0", mount), model.ErrInvalid, "in use as virtio0 of guest 101")

	n.Put(model.GuestConfigKey("n1", 102), "memory 1\nvirtio0: 1\ncores: one\n") // unreadable, but unrelated
	edit := api.GuestEdit{Set: map[string]string{"mp1": "nas:1,mp=/new"}}
	testutil.Must(t, n.Member.Editor.CheckEdit(t.Context(), 100, edit))
}

func TestContainerCreationIsRefusedIfHAResourceExists(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "rootdir")
	n.Put(state.HAResourcesKey, "ct: 100\n\tstate started\n")
	testutil.WantErrorWith(t, createContainer(t, n, nil), model.ErrExists, "sauh ha remove ct:100")
	testutil.Must(t, n.Member.Backend.HA.HARemove(t.Context(), "ct:100", true))
}
