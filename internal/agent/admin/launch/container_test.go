package launch_test

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/reflink/reflinktest"
	"sauh.dev/sauh/internal/testutil"
)

func TestClonedContainersShareNoIdentityOrCredentials(t *testing.T) {
	t.Run("shared", func(t *testing.T) { launchTwoContainers(t, "nas") })
	t.Run("local XFS", func(t *testing.T) { launchTwoContainers(t, "xfs") })
}

func launchTwoContainers(t *testing.T, storage string) {
	_, noLoop := os.Stat("/dev/loop-control")
	testutil.NeedQEMU(t)
	if noLoop != nil || !testutil.Privileged() {
		t.Skip("needs root and loop devices")
	}
	f := newFixture(t)
	if storage == "xfs" {
		f.Put(state.StorageCfgKey, f.Get(state.StorageCfgKey)+"\ndir: xfs\n\tcontent rootdir\n\tpath "+
			reflinktest.Dir(t, 4<<30)+"\n")
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for name, text := range map[string]string{
		"etc/os-release": "ID=debian\n", "etc/debian_version": "13\n", "etc/machine-id": "", "sbin/init": "",
		"etc/shadow": "root:*:0:0:99999:7:::\n", "etc/ssh/sshd_config": "Include /etc/ssh/sshd_config.d/*.conf\n",
	} {
		testutil.Must(t, w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(text))}))
		testutil.Value(io.WriteString(w, text))(t)
	}
	testutil.Must(t, w.Close())
	f.write("template/cache/debian.tar", archive.Bytes())

	container := "image=cache:vztmpl/debian.tar network=none start=0 storage=" + storage + " "
	const dropIn = "/etc/ssh/sshd_config.d/00-sauh-password.conf"
	read := func(id model.VMID) map[string]string {
		f.Sync()
		volume := testutil.Value(f.Member.Guests.Owner(id))(t).Config.Disks()[0].Volume
		if overlay := storage == "nas"; strings.Contains(volume, "base-") != overlay ||
			strings.HasSuffix(volume, ".raw") == overlay {
			t.Errorf("got %s, want a linked clone on a shared storage and a raw image on a local one", volume)
		}
		a, err := testutil.Value(f.Member.Storages.Cached())(t).Attach(t.Context(), volume)
		testutil.Must(t, err)
		image := lxc.Image{Path: a.Path, Format: a.Format}
		names := []string{"/etc/machine-id", "/etc/ssh/ssh_host_ed25519_key", "/etc/shadow", dropIn}
		files := map[string]string{}
		testutil.Must(t, lxc.WithVolume(t.Context(), t.TempDir(), image, lxc.VolumeOptions{ReadOnly: true},
			func(root *os.File) error {
				for _, name := range names {
					text, _ := inroot.New(root).ReadFile(name, 1<<12)
					files[name] = string(text)
				}
				return nil
			}))
		return files
	}
	first, second := f.mustLaunch(container+"disk=1"), f.mustLaunch(container+"disk=1.5")
	a, b := read(first.VMID), read(second.VMID)
	for name := range a {
		if a[name] == "" || name != dropIn && a[name] == b[name] {
			t.Errorf("%s is %q and %q", name, a[name], b[name])
		}
	}
	hash := strings.Split(b["/etc/shadow"], ":")[1]
	if salt := strings.Split(hash, "$")[2]; crypt.SHA512(second.Password, salt) != hash {
		t.Errorf("the password %q does not match %s", second.Password, hash)
	}
	if n := len(f.templates()); n != 1 {
		t.Errorf("there are %d templates", n)
	}
}
