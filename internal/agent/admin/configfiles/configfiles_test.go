package configfiles_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

const conf100 = "nodes/n1/qemu-server/100.conf"

// write stores a file as close(2) does after it was truncated and written.
func write(n *agenttest.Node, path, text string) error {
	// nil for an empty file, as in configfs
	_, err := n.Member.ConfigFiles.Put(n.T.Context(), path, append([]byte(nil), text...), configfs.Any)
	return err
}

func TestFileWriteReplacesConfigOfStoppedGuest(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	disk, second := n.Allocate("nas", 100), n.Allocate("nas", 100)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "memory: 64\nvirtio0: "+disk+"\nvirtio1: "+second+"\n")
	text := "#by hand\n\ncores:   2\nvirtio0: " + disk + "\n"
	testutil.Must(t, write(n, conf100, text))
	if got := n.Get(key); got != text+"unused0: "+second+"\n" {
		t.Errorf("the file has\n%s", got)
	}
	foreign := n.Allocate("nas", 101)
	n.Put(model.GuestConfigKey("n1", 101), "virtio0: "+foreign+"\n")
	before := n.Get(key)
	for add, want := range map[string]string{
		"memory: much\n":                 "line 6: memory: ",
		"cores: 3\ncores: 4\n":           "line 6: cores: duplicate option, first set in line 3",
		"nonsense\n":                     `line 6: "nonsense": invalid configuration line`,
		"virtio2: " + foreign + "\n":     "is in use as virtio0 of guest 101 on n1",
		"virtio2: nas:100/none.raw\n":    "volume nas:100/none.raw cannot be used",
		"virtio2: " + disk + "\n":        "virtio0",
		"\n[snap]\nmemory: 64\n":         "snapshot and pending sections cannot be edited",
		"boot: order=scsi7\n":            "the guest has no boot device scsi7",
		"net0: virtio,bridge=vmbr0,x=1 ": "net0",
	} {
		if err := write(n, conf100, before+add); !errors.Is(err, model.ErrInvalid) && !errors.Is(err, model.ErrBusy) ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", add, err, want)
		}
	}
	err := write(n, conf100, text)
	testutil.WantError(t, err, model.ErrInvalid,
		"unused0: volume "+second+" would be orphaned; delete it with `sauh vm set 100 --delete unused0`")
	if got := n.Get(key); got != before {
		t.Errorf("a refused write changed the file to\n%s", got)
	}
	n.Put(key, "memory: much\n")
	testutil.Must(t, write(n, conf100, "memory: 64\n")) // repairs an invalid file
}

func TestFileWrittenWhileStoppedAppliesAtTheNextStart(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	key, old, disk := model.GuestConfigKey("n1", 100), n.Allocate("nas", 100), n.Allocate("nas", 100)
	const waits = "\n[PENDING]\ncores: 2\ndelete: !virtio1\nmemory: 128\n"
	n.Put(key, "cores: 1\nvirtio1: "+old+"\n"+waits)
	testutil.Must(t, write(n, conf100, "cores: 4\nvirtio1: "+disk+"\n"+waits))
	if got, want := n.Get(key), "cores: 4\nvirtio1: "+disk+"\nunused0: "+old+
		"\n\n[PENDING]\nmemory: 128\n"; got != want {
		t.Errorf("the file has\n%s\nwant\n%s", got, want)
	}
}

func TestCloudInitDriveRemovedFromAFileCanBeAddedAgain(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	testutil.Must(t, n.Create(100, "memory", "64", "ide2", "nas:cloudinit"))
	testutil.Must(t, write(n, conf100, "memory: 64\n"))
	if got := n.Get(model.GuestConfigKey("n1", 100)); got != "memory: 64\n" || len(n.Volumes("nas")) != 0 {
		t.Errorf("the volumes are %v, and the file has\n%s", n.Volumes("nas"), got)
	}
	testutil.Must(t, n.Set("", "", "ide2", "nas:cloudinit"))
}

func TestFileWriteCannotBreakHARecoveryOrExceedSizeLimit(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("own", "")
	text := "memory: 64\nvirtio0: " + n.Allocate("nas", 100) + "\n"
	n.Put(model.GuestConfigKey("n1", 100), text)
	n.Put(model.NodePrefix+"n2", `{"name":"n2","id":2}`)
	n.Put(state.HAResourcesKey, "vm: 100\n")
	if err := write(n, conf100, text+"virtio1: "+n.Allocate("own", 100)+"\n"); !errors.Is(err, model.ErrInvalid) ||
		!strings.Contains(err.Error(), "HA could no longer recover") {
		t.Error(err)
	}
	snapshots := "\n[before]\n" + strings.Repeat("#"+strings.Repeat("x", 1022)+"\n", state.MaxGuestBytes>>10)
	n.Put(model.GuestConfigKey("n1", 100), text+snapshots)
	if err := write(n, conf100, text+"cores: 2\n"+snapshots); !errors.Is(err, model.ErrInvalid) ||
		!strings.Contains(err.Error(), "over the limit of 128 KiB") {
		t.Error(err)
	}
}

func TestAWriteThatTimesOutIsNotReportedAsAConflict(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n")
	ctx, cancel := context.WithDeadline(t.Context(), time.Unix(1, 0))
	defer cancel()
	_, err := n.Member.ConfigFiles.Put(ctx, conf100, []byte("memory: 128\n"), configfs.Any)
	if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, model.ErrConflict) {
		t.Errorf("got %v, want the timeout", err)
	}
}

func TestInvalidFileOfARunningGuestCanBeRepaired(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	key, disk := model.GuestConfigKey("n1", 100), n.Allocate("nas", 100)
	n.Put(key, "memory: much\nvirtio0: "+disk+"\n")
	n.AddRunningVM(qemu.Spec{VMID: 100, Disks: []qemu.Disk{{ID: "virtio0", Volume: disk}}})
	testutil.WantError(t, write(n, conf100, "memory: 64\n"), model.ErrBusy,
		"running guest 100 uses "+disk+" as virtio0; keep it in the configuration file and detach it afterwards")
	text := "memory: 64\nvirtio0: " + disk + "\n"
	testutil.Must(t, write(n, conf100, text))
	if got := n.Get(key); got != text {
		t.Errorf("the file has\n%s", got)
	}
}

func TestFileChangesOfARunningGuestArePending(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "cores: 1\nmemory: 64\n")
	n.AddRunning(100)
	n.Storage("nas", "\tshared 1\n")
	unused := "unused3: " + n.Allocate("nas", 100) + "\n"
	testutil.Must(t, write(n, conf100, "memory: 64\ncores: 2\nname: web\n"+unused))
	if got := n.Get(key); got != "cores: 1\nmemory: 64\nname: web\n"+unused+"\n[PENDING]\ncores: 2\n" {
		t.Errorf("the file has\n%s", got)
	}
	if err := n.Member.ConfigFiles.Delete(t.Context(), conf100, configfs.Any); !errors.Is(err, model.ErrBusy) {
		t.Errorf("deleting it: %v", err)
	}
	if err := n.Member.ConfigFiles.Rename(t.Context(), conf100,
		"nodes/n2/qemu-server/100.conf"); !errors.Is(err, model.ErrBusy) {
		t.Errorf("moving it: %v", err)
	}
}

func TestDeletingAnOldRevisionKeepsTheCurrentFile(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	for path, texts := range map[string][2]string{"a.cfg": {"one", "two"}, conf100: {"memory: 64\n", "memory: 128\n"}} {
		old, err := n.Member.ConfigFiles.Put(t.Context(), path, []byte(texts[0]), configfs.Any)
		testutil.Must(t, err)
		testutil.Must(t, write(n, path, texts[1]))
		if err := n.Member.ConfigFiles.Delete(t.Context(), path, old); !errors.Is(err, model.ErrConflict) {
			t.Errorf("%s: %v", path, err)
		}
		kv, _ := n.Member.Cache.Snapshot().Get(model.ConfigPrefix + path)
		if string(kv.Value) != texts[1] {
			t.Errorf("%s says %q", path, kv.Value)
		}
		testutil.Must(t, n.Member.ConfigFiles.Delete(t.Context(), path, kv.ModRevision))
	}
}

func TestGuestKeepsItsDisksWhenItsFileIsDeletedAndRewritten(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n")
	text := "memory: 64\nvirtio0: " + n.Allocate("nas", 100) + "\n"
	testutil.Must(t, write(n, conf100, text))
	testutil.Must(t, n.Member.ConfigFiles.Delete(t.Context(), conf100, configfs.Any))
	if _, ok := n.Member.Cache.Snapshot().Get(model.GuestConfigKey("n1", 100)); ok || len(n.Volumes("nas")) != 1 ||
		n.Get("vmid/100") != "" {
		t.Errorf("volumes: %v, still there: %v", n.Volumes("nas"), ok)
	}
	testutil.Must(t, write(n, conf100, text))
	if got := n.Get(model.GuestConfigKey("n1", 100)); got != text {
		t.Errorf("the file was stored as %q", got)
	}
	if err := write(n, "nodes/n9/qemu-server/100.conf", text); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("for a node that does not exist: %v", err)
	}
	if err := n.Member.ConfigFiles.Rename(t.Context(), conf100, "100.old"); !errors.Is(err, configfs.ErrImmutable) {
		t.Errorf("rename to another name: %v", err)
	}
}

func TestFilesAreValidatedLikeCommands(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+n.Allocate("nas", 100)+"\n")
	storages, dir := n.Get(state.StorageCfgKey), t.TempDir()
	for _, c := range []struct {
		path, text string
		want       error
	}{
		{"storage.cfg", storages + "dir: more\n\tpath " + dir + "\n\tcontent iso\n", nil},
		{
			"storage.cfg", storages + "dir: more\n\tpath " + dir + "/none\n\tcontent iso\n\tis_mountpoint 1\n",
			errStorage,
		},
		{"storage.cfg", strings.Replace(storages, "shared 1", "shared 1\n\tnodes n2", 1), model.ErrBusy},
		{"storage.cfg", strings.Replace(storages, "shared 1", "shared 1\n\tlate-writes no", 1), model.ErrBusy},
		{"storage.cfg", strings.Replace(storages, "content images", "content images,iso", 1), nil},
		{"storage.cfg", "", model.ErrBusy},
		{"storage.cfg", "dir nas", model.ErrInvalid},
		{"ha/resources.cfg", "vm: 101\n", model.ErrNotFound},
		{"ha/resources.cfg", "vm: 100\n\tstate running\n", model.ErrInvalid},
		{"ha/resources.cfg", "vm: 100\n\tstate stopped\n", nil},
		{"ha/rules.cfg", "node-affinity: here\n\tresources vm:100\n\tnodes n7\n", model.ErrInvalid},
		{"ha/rules.cfg", "node-affinity: here\n\tresources vm:100\n\tnodes n1\n", nil},
		{"ha/fence.cfg", "ipmi: x\n", model.ErrInvalid},
		{"datacenter.cfg", "ha: shutdown_policy=never\n", model.ErrInvalid},
		{"datacenter.cfg", "keyboard: de\n", nil},
		{"firewall/100.fw", "[RULES]\nGROUP web\n", model.ErrInvalid},
		{"firewall/cluster.fw", "[group web]\nIN Telepathy(ACCEPT)\n", model.ErrInvalid},
		{"firewall/cluster.fw", "[group web]\nIN HTTP(ACCEPT)\n", nil},
		{"firewall/100.fw", "[RULES]\nGROUP web\n", nil},
		{"firewall/cluster.fw", "[OPTIONS]\nenable: 1\n", model.ErrBusy},
		{"nodes/n1/host.fw", "[RULES]\nIN SSH(ACCEPT) -source nowhere\n", model.ErrInvalid},
		{"replication.cfg", "local: 100-0\n\ttarget n7\n", model.ErrInvalid},
		{"priv/fence/bmc", "two\nlines\n", model.ErrInvalid},
		{"priv/fence/bmc", "secret\n", nil},
		{"user.cfg", "user:joe@pve:1:0:::::\nnobody knows\n", model.ErrInvalid},
		{"user.cfg", "user:joe@pve:1:0:::::\n", nil},
		{"priv/authkey.key", "{", model.ErrInvalid},
		{"priv/sauh-ca.key", "mine\n", configfs.ErrImmutable},
		{"ceph.conf", "[global]\n", model.ErrNotFound},
		{"notes\nx", "", model.ErrInvalid},
		{"notes", "what nobody reads\n", nil},
	} {
		before := n.Get("config/" + c.path)
		err := write(n, c.path, c.text)
		if (err == nil) != (c.want == nil) || !errors.Is(err, c.want) && !errors.Is(c.want, errStorage) {
			t.Errorf("%s, %q: %v, want %v", c.path, c.text, err, c.want)
		}
		if want := map[bool]string{true: c.text, false: before}[c.want == nil]; n.Get("config/"+c.path) != want {
			t.Errorf("%s, %q: the file has %q", c.path, c.text, n.Get("config/"+c.path))
		}
	}
	if err := n.Member.ConfigFiles.Rename(t.Context(), "storage.cfg",
		"storage.old"); !errors.Is(err, configfs.ErrMustCopy) {
		t.Errorf("rename to another name: %v", err)
	}
	if err := n.Member.ConfigFiles.Rename(t.Context(), "notes", "datacenter.cfg"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("renamed to a file that Sauh reads: %v", err)
	}
	testutil.Must(t, write(n, "notes", ""))
	if kv, ok := n.Member.Cache.Snapshot().Get("config/notes"); !ok || len(kv.Value) > 0 {
		t.Errorf("the emptied file exists: %v, and has %q", ok, kv.Value)
	}
	testutil.Must(t, write(n, "notes", "keyboard: fr\n"))
	testutil.Must(t, n.Member.ConfigFiles.Rename(t.Context(), "notes", "datacenter.cfg"))
	if got := n.Get(state.DatacenterKey) + n.Get("config/notes"); got != "keyboard: fr\n" {
		t.Errorf("after the rename, the files have %q", got)
	}
}

// errStorage stands for any error from a storage.
var errStorage = errors.New("storage error")

func TestWriteConflictsWithAConcurrentWrite(t *testing.T) {
	n := agenttest.NewNode(t)
	seen := n.Put("config/notes", "one\n")
	n.Put("config/notes", "two\n")
	if _, err := n.Member.ConfigFiles.Put(t.Context(), "notes", []byte("one more\n"),
		seen); !errors.Is(err, model.ErrConflict) {
		t.Error(err)
	}
	if _, err := n.Member.ConfigFiles.Put(t.Context(), "notes", nil, 0); !errors.Is(err, model.ErrConflict) {
		t.Error(err)
	}
	// The store cache may lag. The transaction then fails, and an unconditional write is retried.
	once := sync.OnceValue(func() error { agenttest.PutKey(t, n.Other, "config/notes", "three\n"); return nil })
	n.Store.OnTxn(func(store.Txn) error { return once() })
	testutil.Must(t, write(n, "notes", "four\n"))
	if got := n.Get("config/notes"); got != "four\n" {
		t.Errorf("the file contains %q", got)
	}
	n.Store.OnTxn(func(store.Txn) error { return store.ErrNoQuorum })
	if err := write(n, "notes", "five\n"); !errors.Is(err, model.ErrNoQuorum) {
		t.Error(err)
	}
}

// sh runs a shell command in a mount that this process serves and therefore must not access itself.
func sh(t *testing.T, dir, line string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", `cd "$0" && `+line, dir)
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// lockedBuffer is a log that is read while it is written.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestAgentMountsTheConfigurationUntilItStops(t *testing.T) {
	if f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil || !testutil.Privileged() {
		t.Skip("no FUSE here, or no root:", err)
	} else {
		f.Close()
	}
	n := agenttest.NewNode(t)
	dir := filepath.Join(n.Paths.Run, "cluster")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n")
	n.Agent.Cfg.Mounts = []string{dir}
	var log lockedBuffer
	n.Member.Log = slog.New(slog.NewTextHandler(&log, nil))
	n.Member.MountConfig(n.Agent)
	testutil.Eventually(t, "the file system is mounted", func() bool {
		_, err := sh(t, dir, "test -e .version")
		return err == nil
	})

	if out, err := sh(t, dir, "sed -i s/64/128/ qemu-server/100.conf && cat "+conf100); err != nil ||
		out != "memory: 128\n" {
		t.Errorf("%v %s", err, out)
	}
	if got := n.Get(model.GuestConfigKey("n1", 100)); got != "memory: 128\n" {
		t.Errorf("the store has %q", got)
	}
	out, err := sh(t, dir, "printf 'memory: much\n' >/tmp/$$ && cp /tmp/$$ "+conf100+"; s=$?; rm /tmp/$$; exit $s")
	if err == nil || !strings.Contains(out, "Invalid argument") || strings.Contains(log.String(), "much") {
		t.Errorf("a file that does not parse: %v %s\n%s", err, out, log.String())
	}
	if out, err := sh(t, dir, "cat .errors"); err != nil || !strings.Contains(out, "line 1: memory: ") {
		t.Errorf("the reason is %q, %v", out, err)
	}
	n.Store.SetQuorate(false)
	if out, err := sh(t, dir, "cat "+conf100+" && touch new"); err == nil || !strings.HasPrefix(out, "memory: 128\n") ||
		!strings.Contains(out, "Read-only file system") {
		t.Errorf("without a quorum: %v %s", err, out)
	}
	n.Store.SetQuorate(true)
	n.Close()
	if mount, err := sys.MountedOn(dir); err != nil || mount.Type != "" {
		t.Errorf("the file system is still mounted: %v %v", mount, err)
	}
}

func TestWriteToALostNodesGuestExplainsHowToRecoverIt(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1})))
	n.Put(model.GuestConfigKey("n2", 103), "memory: 64\n")
	n.Sync()
	err := n.Member.ConfigFiles.Rename(t.Context(), "nodes/n2/qemu-server/103.conf", "nodes/n1/qemu-server/103.conf")
	testutil.WantError(t, err, model.ErrUnavailable, "node n2 is offline; power it on, or wait if HA manages the "+
		"guest, or recover the guest on another node with `sauh vm failover 103 --to n1`; if the node is lost for "+
		"good, run `sauh cluster remove n2 --force`")
}
