package rbd_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/rbd"
	"sauh.dev/sauh/internal/testutil"
)

// guestClient reaches Ceph with the key that QEMU gets for a volume.
type guestClient struct {
	t             *testing.T
	cfg           rbd.Config
	user, keyring string
}

func asGuest(t *testing.T, cfg rbd.Config, volid string) guestClient {
	t.Helper()
	image, err := open(t, cfg).Attach(t.Context(), volid)
	testutil.Must(t, err)
	key, err := rbd.GuestKey(t.Context(), image.Path)
	if err != nil || !strings.HasPrefix(key.User, "sauh.disk.") {
		t.Fatalf("got user %q, %v", key.User, err)
	}
	g := guestClient{t, cfg, key.User, filepath.Join(t.TempDir(), "keyring")}
	testutil.Must(t, os.WriteFile(g.keyring, fmt.Appendf(nil, "[client.%s]\nkey = %s\n", key.User, key.Secret), 0o600))
	return g
}

func (g guestClient) spec(image string) string {
	return strings.Replace(g.cfg.Pool+"/"+g.cfg.Namespace+"/"+image, "//", "/", 1)
}

func (g guestClient) qemuIO(image string, options ...string) *exec.Cmd {
	file := fmt.Sprintf("rbd:%s:id=%s:conf=%s:keyring=%s", g.spec(image), g.user, g.cfg.Conf, g.keyring)
	return exec.CommandContext(g.t.Context(), "qemu-io", append(append([]string{"-f", "raw"}, options...), file)...)
}

// session opens an image as a running guest does. do runs one command of qemu-io, which must read or write.
func (g guestClient) session(image string) (do func(command string), process *exec.Cmd) {
	cmd := g.qemuIO(image)
	in, err := cmd.StdinPipe()
	testutil.Must(g.t, err)
	out, err := cmd.StdoutPipe()
	testutil.Must(g.t, err)
	cmd.Stderr = cmd.Stdout
	testutil.Must(g.t, cmd.Start())
	g.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	lines := bufio.NewScanner(out)
	return func(command string) {
		g.t.Helper()
		_, _ = io.WriteString(in, command+"\n")
		output := ""
		for lines.Scan() && !strings.Contains(lines.Text(), "failed") {
			if output += lines.Text() + "\n"; strings.Contains(lines.Text(), "ops/sec") {
				return
			}
		}
		g.t.Fatalf("%s on %s: %s%s", command, image, output, lines.Text())
	}, cmd
}

func (g guestClient) isRefused(argv ...string) {
	g.t.Helper()
	argv = append(argv, "--id", g.user, "--conf", g.cfg.Conf, "--keyring", g.keyring)
	out, err := exec.CommandContext(g.t.Context(), argv[0], argv[1:]...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "not permitted") && !strings.Contains(string(out), "denied") {
		g.t.Errorf("%s: %v\n%s", strings.Join(argv, " "), err, out)
	}
}

func TestAGuestsKeyOpensOnlyItsOwnImage(t *testing.T) {
	t.Parallel()
	cfg, ctx := config(t), t.Context()
	d := open(t, cfg)
	for _, a := range []storage.Allocation{{VMID: 100, Size: 8 * units.MiB}, {VMID: 102, Size: units.MiB}} {
		_, err := d.Allocate(ctx, a)
		testutil.Must(t, err)
	}
	template := asGuest(t, cfg, "store:vm-100-disk-0")
	if out, err := template.qemuIO("vm-100-disk-0", "-c", "write -P 1 0 8M").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	base, err := d.MakeBase(ctx, "store:vm-100-disk-0")
	testutil.Must(t, err)
	if renamed := asGuest(t, cfg, base.ID); renamed.qemuIO("base-100-disk-0", "-r", "-c", "read 0 1k").Run() != nil {
		t.Error("the key does not open a renamed image")
	}
	clone, err := d.Clone(ctx, base.ID, storage.Allocation{VMID: 101})
	testutil.Must(t, err)

	g := asGuest(t, cfg, clone.ID)
	do, first := g.session("vm-101-disk-0")
	do("read -P 1 0 8M")
	do("write -P 2 0 1k")
	// Ceph delegates these operations to the client that holds the lock.
	testutil.Must(t, d.Snapshot(ctx, clone.ID, "one"))
	do("write -P 3 1k 1k")
	testutil.Must(t, d.DeleteSnapshot(ctx, clone.ID, "one"))
	output(t, "rbd", "resize", "--no-progress", "-s", "16M", g.spec("vm-101-disk-0"), "-c", cfg.Conf)
	do("discard 4M 4M")
	do("write -P 4 2k 1k")

	// The target of a migration takes the lock over.
	do, second := g.session("vm-101-disk-0")
	do("write -P 5 3k 1k")
	do("read -P 2 0 1k")
	do("read -P 1 4k 1k")
	testutil.Must(t, first.Process.Kill())
	testutil.Must(t, second.Process.Kill())

	// A recovered guest breaks the lock of a dead one, which requires blocklisting it.
	do, _ = g.session("vm-101-disk-0")
	do("write -P 6 0 1k")

	g.isRefused("rbd", "export", g.spec("vm-102-disk-0"), "-")
	g.isRefused("rbd", "ls", cfg.Pool+"/"+cfg.Namespace)
	g.isRefused("rbd", "create", "-s", "1M", g.spec("vm-103-disk-0"))
	g.isRefused("ceph", "auth", "get", "client.admin")
	baseID, _, _ := rbd.ParseDiskUser("client." + template.user)
	g.isRefused("rados", "-p", cfg.Pool, "-N", cfg.Namespace, "put", "rbd_data."+baseID+".0000000000000000", g.keyring)
	other := asGuest(t, cfg, "store:vm-102-disk-0")
	other.isRefused("rados", "-p", cfg.Pool, "-N", cfg.Namespace, "get", "rbd_data."+baseID+".0000000000000000", "-")

	testutil.Must(t, d.Delete(ctx, "store:vm-102-disk-0"))
	if users := output(t, "ceph", "auth", "ls", "-c", cfg.Conf); strings.Contains(users, other.user) ||
		!strings.Contains(users, g.user) {
		t.Errorf("want user %s to be removed and %s to stay", other.user, g.user)
	}
}

func TestAGuestsKeyCoversAJournalADataPoolAndAParentWithoutANamespace(t *testing.T) {
	t.Parallel()
	cfg := plain(t)
	testutil.Must(t, cluster.Get(t).CreatePool(t.Context(), cephtest.Pool{Name: "data", PGs: 1, Size: 1, MinSize: 1}))
	output(t, "rbd", "create", "-s", "8M", "rbd/vm-899-disk-0", "-c", cfg.Conf)
	_, err := open(t, cfg).MakeBase(t.Context(), "store:vm-899-disk-0")
	testutil.Must(t, err)
	output(t, "rbd", "clone", "--data-pool", "data", "--image-feature", "layering,exclusive-lock,journaling",
		"rbd/base-899-disk-0@__base__", "rbd/vm-900-disk-0", "-c", cfg.Conf)
	do, _ := asGuest(t, cfg, "store:vm-900-disk-0").session("vm-900-disk-0")
	do("read -P 0 0 8M")
	do("write -P 1 0 1k")
	do("read -P 1 0 1k")
}

func TestAStorageWithItsOwnUserKeepsItsKey(t *testing.T) {
	key, err := rbd.GuestKey(t.Context(), "rbd:vms/vm-100-disk-0:id=sauh:conf=/nonexistent")
	if key != (rbd.Key{}) || err != nil {
		t.Errorf("got %v, %v", key, err)
	}
}

func TestMirrorSnapshotsWorkOnTheImageOfARunningGuest(t *testing.T) {
	t.Parallel()
	cfg := plain(t)
	cfg.Pool = "mirrored"
	testutil.Must(t, cluster.Get(t).CreatePool(t.Context(), cephtest.Pool{Name: cfg.Pool, PGs: 1, Size: 1, MinSize: 1}))
	tool := func(args ...string) { output(t, append([]string{"rbd", "-c", cfg.Conf}, args...)...) }
	const image = "mirrored/vm-900-disk-0"
	tool("create", "-s", "8M", image)
	tool("mirror", "pool", "enable", cfg.Pool, "image")
	tool("mirror", "pool", "peer", "add", cfg.Pool, "client.mirror@far")
	tool("mirror", "image", "enable", image, "snapshot")
	do, _ := asGuest(t, cfg, "store:vm-900-disk-0").session("vm-900-disk-0")
	for range 6 { // more than Ceph keeps; the client that holds the lock creates and removes them
		do("write -P 1 0 1k")
		tool("mirror", "image", "snapshot", image)
	}
	do("read -P 1 0 1k")
}

func TestGuestKeyIsRefusedForForgedCloneParent(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d, g := open(t, cfg), guestClient{cfg: cfg}
	for _, id := range []model.VMID{100, 102} {
		testutil.Value(d.Allocate(t.Context(), storage.Allocation{VMID: id, Size: units.MiB}))(t)
	}
	base := testutil.Value(d.MakeBase(t.Context(), "store:vm-100-disk-0"))(t)
	clone := testutil.Value(d.Clone(t.Context(), base.ID, storage.Allocation{VMID: 101}))(t)
	image, err := d.Attach(t.Context(), "store:vm-102-disk-0")
	testutil.Must(t, err)

	// Guest 102 gets the parent entry of the real clone.
	header := func(volid string) string {
		id, _, _ := rbd.ParseDiskUser("client." + asGuest(t, cfg, volid).user)
		return "rbd_header." + id
	}
	entry := filepath.Join(t.TempDir(), "parent")
	rados := []string{"rados", "-c", cfg.Conf, "-p", cfg.Pool, "-N", cfg.Namespace}
	forged := header("store:vm-102-disk-0")
	output(t, append(rados, "getomapval", header(clone.ID), "parent", entry)...)
	output(t, append(rados, "setomapval", forged, "parent", "--input-file", entry)...)
	if info := output(t, "rbd", "-c", cfg.Conf, "info", g.spec("vm-102-disk-0")); !strings.Contains(info, "parent:") {
		t.Fatalf("the image has no parent:\n%s", info)
	}
	_, err = rbd.GuestKey(t.Context(), image.Path)
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "no such clone")
}
