package provision_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// newContainerImportNode has the volume nas:200/vm-200-disk-0.raw with an empty file system.
func newContainerImportNode(t *testing.T) (n importNode, image string) {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	if _, err := exec.LookPath("mke2fs"); err != nil {
		t.Skip("needs e2fsprogs: ", err)
	}
	node := agenttest.NewNode(t)
	n = importNode{node, t, node.StorageFor("nas", "rootdir")}
	image = n.write("images/200/vm-200-disk-0.raw", "", 0o600)
	testutil.Must(t, exec.CommandContext(t.Context(), "mke2fs", "-qt", "ext4", image, "8M").Run())
	return n, image
}

func TestContainerIsImportedWithoutUnsupportedSettings(t *testing.T) {
	n, _ := newContainerImportNode(t)
	const kept = "arch: amd64\nhostname: box\nnet0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:02:00,ip=dhcp," +
		"type=veth\n" +
		"template: 1\nunprivileged: 1\n"
	const file = kept + "rootfs: nas:200/vm-200-disk-0.raw,acl=0,future=1,size=8M\nnovelty: 1\nparent: old\n" +
		"unused0: tank:subvol-200-disk-1\n\n[old]\nrootfs: nas:200/vm-200-disk-0.raw,size=8M\nsnaptime: 1\n"
	var lost []string
	for line := range strings.Lines(n.report(200, file)) {
		what, _, _ := strings.Cut(line, " (")
		lost = append(lost, strings.TrimPrefix(what, "without: "))
	}
	want := []string{"rootfs: future=1", "novelty", "unused0", "snapshot old"}
	if diff := cmp.Diff(want, lost); diff != "" {
		t.Error(diff)
	}
	testutil.Must(t, n.Member.Backend.Import.ImportGuest(t.Context(), 200, []byte(file)))
	n.Sync()
	got := strings.TrimSpace(n.Get(model.CT.ConfigKey("n1", 200)))
	if want := kept + "rootfs: nas:200/vm-200-disk-0.raw,acl=0,size=8M"; got != want ||
		n.Member.Guests.Kind(200) != model.CT {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestAContainerNeedsACompleteFileSystemThatIsNotMounted(t *testing.T) {
	n, image := newContainerImportNode(t)
	n.Storage("vms", "")
	refused := func(rootfs, want string) {
		t.Helper()
		if got := n.report(200, "unprivileged: 1\nrootfs: "+rootfs+"\n"); !strings.HasPrefix(got,
			"problem: rootfs: ") ||
			!strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", rootfs, got, want)
		}
	}
	const volume = "nas:200/vm-200-disk-0.raw"
	refused(n.Allocate("vms", 200), "rootdir")
	refused("nas:200/subvol-200-disk-0.subvol", "is a subvolume")
	refused("/srv/rootfs", "/srv/rootfs")
	testutil.Must(t, exec.CommandContext(t.Context(), "debugfs", "-w", "-R", "feature needs_recovery", image).Run())
	refused(volume, "is mounted, or was not unmounted cleanly")
	err := n.Member.Importer.AddFile(t.Context(), model.CT, 200, []byte("unprivileged: 1\nrootfs: "+volume+"\n"))
	if err == nil || !strings.Contains(err.Error(), "is mounted") {
		t.Errorf("a file that names the mounted volume: %v", err)
	}
	testutil.Must(t, os.Truncate(image, 4<<20))
	refused(volume, "of its file system's")
	n.write("images/200/vm-200-disk-0.raw", strings.Repeat("\x00", 4096), 0o600)
	refused(volume, "has no ext4 file system")
}
