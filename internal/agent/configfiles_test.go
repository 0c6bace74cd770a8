package agent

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

	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

const conf100 = "nodes/n1/qemu-server/100.conf"

// write is what close(2) does with a file that was emptied and written.
func (n *node) write(path, text string) error {
	_, err := n.m.files.Put(n.t.Context(), path, append([]byte(nil), text...), configfs.Any) // nil for nothing, as there
	return err
}

func TestAGuestThatIsOffHasTheFileThatIsWritten(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	disk, second := n.allocate("nas", 100), n.allocate("nas", 100)
	key := model.GuestConfigKey("n1", 100)
	n.put(key, "memory: 64\nvirtio0: "+disk+"\nvirtio1: "+second+"\n")
	text := "#by hand\n\ncores:   2\nvirtio0: " + disk + "\n"
	must(t, n.write(conf100, text))
	if got := n.get(key); got != text+"unused0: "+second+"\n" {
		t.Errorf("it says\n%s", got)
	}
	foreign := n.allocate("nas", 101)
	n.put(model.GuestConfigKey("n1", 101), "virtio0: "+foreign+"\n")
	before := n.get(key)
	for add, want := range map[string]string{
		"memory: much\n":                 "line 6: memory: ",
		"cores: 3\n":                     "line 6: cores: given twice, first in line 3",
		"nonsense\n":                     `line 6: "nonsense": not a configuration line`,
		"virtio2: " + foreign + "\n":     "is virtio0 of guest 101 on n1",
		"virtio2: nas:100/none.raw\n":    "volume nas:100/none.raw cannot be used",
		"virtio2: " + disk + "\n":        "virtio0",
		"\n[snap]\nmemory: 64\n":         "leave them as they are",
		"boot: order=scsi7\n":            "the guest has no scsi7 to boot from",
		"net0: virtio,bridge=vmbr0,x=1 ": "net0",
	} {
		if err := n.write(conf100, before+add); !errors.Is(err, model.ErrInvalid) && !errors.Is(err, model.ErrBusy) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", add, err, want)
		}
	}
	err := n.write(conf100, text)
	refused(t, err, model.ErrInvalid, "unused0: volume "+second+" would belong to nobody: delete it with `sauh vm set 100 --delete unused0`")
	if got := n.get(key); got != before {
		t.Errorf("what was refused changed it to\n%s", got)
	}
	n.put(key, "memory: much\n")
	must(t, n.write(conf100, "memory: 64\n")) // a file that cannot be read is mended
}

func TestWhatIsWrittenWhileAGuestIsOffHoldsAtItsNextStart(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	key, old, disk := model.GuestConfigKey("n1", 100), n.allocate("nas", 100), n.allocate("nas", 100)
	const waits = "\n[PENDING]\ncores: 2\ndelete: !virtio1\nmemory: 128\n"
	n.put(key, "cores: 1\nvirtio1: "+old+"\n"+waits)
	must(t, n.write(conf100, "cores: 4\nvirtio1: "+disk+"\n"+waits))
	if got, want := n.get(key), "cores: 4\nvirtio1: "+disk+"\nunused0: "+old+"\n\n[PENDING]\nmemory: 128\n"; got != want {
		t.Errorf("it says\n%s\nwant\n%s", got, want)
	}
}

func TestACloudInitDriveThatAFileNamesNoMoreMakesRoomForTheNext(t *testing.T) {
	needsQemuImg(t)
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	must(t, n.create(100, "memory", "64", "ide2", "nas:cloudinit"))
	must(t, n.write(conf100, "memory: 64\n"))
	if got := n.get(model.GuestConfigKey("n1", 100)); got != "memory: 64\n" || len(n.volumes("nas")) != 0 {
		t.Errorf("there are %v, and it says\n%s", n.volumes("nas"), got)
	}
	must(t, n.set("", "", "ide2", "nas:cloudinit"))
}

func TestAFileTiesNoHAResourceToItsNodeAndHasALimit(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	n.storage("own", "")
	text := "memory: 64\nvirtio0: " + n.allocate("nas", 100) + "\n"
	n.put(model.GuestConfigKey("n1", 100), text)
	n.put(haResourcesKey, "vm: 100\n")
	if err := n.write(conf100, text+"virtio1: "+n.allocate("own", 100)+"\n"); !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "no other node could start it") {
		t.Error(err)
	}
	snapshots := "\n[before]\n" + strings.Repeat("#"+strings.Repeat("x", 1022)+"\n", mostOfGuest>>10)
	n.put(model.GuestConfigKey("n1", 100), text+snapshots)
	if err := n.write(conf100, text+"cores: 2\n"+snapshots); !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "128 is the limit") {
		t.Error(err)
	}
}

func TestAWriteThatTimesOutIsNotReportedAsAConflict(t *testing.T) {
	n := newNode(t)
	n.put(model.GuestConfigKey("n1", 100), "memory: 64\n")
	ctx, cancel := context.WithDeadline(t.Context(), time.Unix(1, 0))
	defer cancel()
	_, err := n.m.files.Put(ctx, conf100, []byte("memory: 128\n"), configfs.Any)
	if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, model.ErrConflict) {
		t.Errorf("got %v, want the timeout", err)
	}
}

func TestTheFileOfAGuestThatRunsIsMended(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	key, disk := model.GuestConfigKey("n1", 100), n.allocate("nas", 100)
	n.put(key, "memory: much\nvirtio0: "+disk+"\n")
	n.runsAs(qemu.Spec{VMID: 100, Disks: []qemu.Disk{{ID: "virtio0", Volume: disk}}})
	refused(t, n.write(conf100, "memory: 64\n"), model.ErrBusy, "guest 100 runs with "+disk+" as virtio0: name it in the file, and take it out afterwards")
	text := "memory: 64\nvirtio0: " + disk + "\n"
	must(t, n.write(conf100, text))
	if got := n.get(key); got != text {
		t.Errorf("it says\n%s", got)
	}
}

func TestWhatIsWrittenWaitsWhileTheGuestRuns(t *testing.T) {
	n := newNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.put(key, "cores: 1\nmemory: 64\n")
	n.runs(100)
	n.storage("nas", "\tshared 1\n")
	unused := "unused3: " + n.allocate("nas", 100) + "\n"
	must(t, n.write(conf100, "memory: 64\ncores: 2\nname: web\n"+unused))
	if got := n.get(key); got != "cores: 1\nmemory: 64\nname: web\n"+unused+"\n[PENDING]\ncores: 2\n" {
		t.Errorf("it says\n%s", got)
	}
	if err := n.m.files.Delete(t.Context(), conf100, configfs.Any); !errors.Is(err, model.ErrBusy) {
		t.Errorf("deleting it: %v", err)
	}
	if err := n.m.files.Rename(t.Context(), conf100, "nodes/n2/qemu-server/100.conf"); !errors.Is(err, model.ErrBusy) {
		t.Errorf("moving it: %v", err)
	}
}

func TestADeletionOfWhatAFileSaidLeavesWhatItSaysNow(t *testing.T) {
	n, _, _ := startNode(t)
	for path, texts := range map[string][2]string{"a.cfg": {"one", "two"}, conf100: {"memory: 64\n", "memory: 128\n"}} {
		old, err := n.m.files.Put(t.Context(), path, []byte(texts[0]), configfs.Any)
		must(t, err)
		must(t, n.write(path, texts[1]))
		if err := n.m.files.Delete(t.Context(), path, old); !errors.Is(err, model.ErrConflict) {
			t.Errorf("%s: %v", path, err)
		}
		kv, _ := n.m.mirror.Snapshot().Get(model.ConfigPrefix + path)
		if string(kv.Value) != texts[1] {
			t.Errorf("%s says %q", path, kv.Value)
		}
		must(t, n.m.files.Delete(t.Context(), path, kv.ModRevision))
	}
}

func TestAGuestsFileThatIsDeletedAndWrittenAgainHasItsDisksStill(t *testing.T) {
	n, _, _ := startNode(t)
	n.storage("nas", "\tshared 1\n")
	text := "memory: 64\nvirtio0: " + n.allocate("nas", 100) + "\n"
	must(t, n.write(conf100, text))
	must(t, n.m.files.Delete(t.Context(), conf100, configfs.Any))
	if _, ok := n.m.mirror.Snapshot().Get(model.GuestConfigKey("n1", 100)); ok || len(n.volumes("nas")) != 1 || n.get("vmid/100") != "" {
		t.Errorf("volumes: %v, still there: %v", n.volumes("nas"), ok)
	}
	must(t, n.write(conf100, text))
	if err := n.write("nodes/n9/qemu-server/100.conf", text); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("for a node that there is not: %v", err)
	}
	if err := n.m.files.Rename(t.Context(), conf100, "100.old"); !errors.Is(err, configfs.ErrFixed) {
		t.Errorf("renamed away: %v", err)
	}
}

func TestAFileIsJudgedAsTheChangeByACommandIs(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	n.put(model.GuestConfigKey("n1", 100), "virtio0: "+n.allocate("nas", 100)+"\n")
	storages, dir := n.get(storageCfgKey), t.TempDir()
	for _, c := range []struct {
		path, text string
		want       error
	}{
		{"storage.cfg", storages + "dir: more\n\tpath " + dir + "\n\tcontent iso\n", nil},
		{"storage.cfg", storages + "dir: more\n\tpath " + dir + "/none\n\tcontent iso\n\tis_mountpoint 1\n", errStorage},
		{"storage.cfg", strings.Replace(storages, "content images", "content iso", 1), model.ErrBusy},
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
		{"nodes/n1/host.fw", "[RULES]\nIN SSH(ACCEPT)\n", model.ErrInvalid},
		{"replication.cfg", "local: 100-0\n\ttarget n7\n", model.ErrInvalid},
		{"priv/fence/bmc", "two\nlines\n", model.ErrInvalid},
		{"priv/fence/bmc", "secret\n", nil},
		{"user.cfg", "user:joe@pve:1:0:::::\nnobody knows\n", model.ErrInvalid},
		{"user.cfg", "user:joe@pve:1:0:::::\n", nil},
		{"priv/authkey.key", "{", model.ErrInvalid},
		{"priv/sauh-ca.key", "mine\n", configfs.ErrFixed},
		{"ceph.conf", "[global]\n", model.ErrNotFound},
		{"notes\nx", "", model.ErrInvalid},
		{"notes", "what nobody reads\n", nil},
	} {
		before := n.get("config/" + c.path)
		err := n.write(c.path, c.text)
		if (err == nil) != (c.want == nil) || !errors.Is(err, c.want) && !errors.Is(c.want, errStorage) {
			t.Errorf("%s, %q: %v, want %v", c.path, c.text, err, c.want)
		}
		if want := map[bool]string{true: c.text, false: before}[c.want == nil]; n.get("config/"+c.path) != want {
			t.Errorf("%s, %q: it says %q", c.path, c.text, n.get("config/"+c.path))
		}
	}
	if err := n.m.files.Rename(t.Context(), "storage.cfg", "storage.old"); !errors.Is(err, configfs.ErrCopy) {
		t.Errorf("renamed away: %v", err)
	}
	if err := n.m.files.Rename(t.Context(), "notes", "datacenter.cfg"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("renamed to what is read: %v", err)
	}
	must(t, n.write("notes", ""))
	if kv, ok := n.m.mirror.Snapshot().Get("config/notes"); !ok || len(kv.Value) > 0 {
		t.Errorf("an emptied file is there: %v, and says %q", ok, kv.Value)
	}
	must(t, n.write("notes", "keyboard: fr\n"))
	must(t, n.m.files.Rename(t.Context(), "notes", "datacenter.cfg"))
	if got := n.get(datacenterKey) + n.get("config/notes"); got != "keyboard: fr\n" {
		t.Errorf("after the renaming they say %q", got)
	}
}

// errStorage stands for any that a storage gives.
var errStorage = errors.New("the storage's own")

func TestAWriteLosesAgainstOneThatItHasNotSeen(t *testing.T) {
	n := newNode(t)
	seen := n.put("config/notes", "one\n")
	n.put("config/notes", "two\n")
	if _, err := n.m.files.Put(t.Context(), "notes", []byte("one more\n"), seen); !errors.Is(err, model.ErrConflict) {
		t.Error(err)
	}
	if _, err := n.m.files.Put(t.Context(), "notes", nil, 0); !errors.Is(err, model.ErrConflict) {
		t.Error(err)
	}
	// The mirror may be behind: then the transaction fails, and who replaces the file tries again.
	once := sync.OnceValue(func() error { putKey(t, n.other, "config/notes", "three\n"); return nil })
	n.st.onTxn(func(store.Txn) error { return once() })
	must(t, n.write("notes", "four\n"))
	if got := n.get("config/notes"); got != "four\n" {
		t.Errorf("it says %q", got)
	}
	n.st.onTxn(func(store.Txn) error { return store.ErrNoQuorum })
	if err := n.write("notes", "five\n"); !errors.Is(err, model.ErrNoQuorum) {
		t.Error(err)
	}
}

// sh runs a line in a directory that this process serves, which must not touch it itself.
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

func TestTheAgentMountsTheConfigurationUntilItEnds(t *testing.T) {
	if f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil || os.Geteuid() != 0 {
		t.Skip("no FUSE here, or no root:", err)
	} else {
		f.Close()
	}
	n := newNode(t)
	dir := filepath.Join(n.paths.Run, "cluster")
	n.put(model.GuestConfigKey("n1", 100), "memory: 64\n")
	n.a.cfg.Mounts = []string{dir}
	var log lockedBuffer
	n.m.log = slog.New(slog.NewTextHandler(&log, nil))
	n.m.mountConfig(n.a)
	eventually(t, "it is mounted", func() bool { _, err := sh(t, dir, "test -e .version"); return err == nil })

	if out, err := sh(t, dir, "sed -i s/64/128/ qemu-server/100.conf && cat "+conf100); err != nil || out != "memory: 128\n" {
		t.Errorf("%v %s", err, out)
	}
	if got := n.get(model.GuestConfigKey("n1", 100)); got != "memory: 128\n" {
		t.Errorf("the store has %q", got)
	}
	out, err := sh(t, dir, "printf 'memory: much\n' >/tmp/$$ && cp /tmp/$$ "+conf100+"; s=$?; rm /tmp/$$; exit $s")
	if err == nil || !strings.Contains(out, "Invalid argument") || strings.Contains(log.String(), "much") {
		t.Errorf("a file that does not parse: %v %s\n%s", err, out, log.String())
	}
	if out, err := sh(t, dir, "cat .errors"); err != nil || !strings.Contains(out, "line 1: memory: ") {
		t.Errorf("the reason is %q, %v", out, err)
	}
	n.st.setQuorum(false)
	if out, err := sh(t, dir, "cat "+conf100+" && touch new"); err == nil || !strings.HasPrefix(out, "memory: 128\n") || !strings.Contains(out, "Read-only file system") {
		t.Errorf("without a quorum: %v %s", err, out)
	}
	n.st.setQuorum(true)
	n.close()
	if there, err := sys.MountedOn(dir); err != nil || there.Type != "" {
		t.Errorf("it is still mounted: %v %v", there, err)
	}
}

func TestAFileOfALostNodesGuestSaysHowTheGuestIsSaved(t *testing.T) {
	n := newNode(t)
	n.put(model.NodePrefix+"n2", string(mustJSON(model.Node{Name: "n2", ID: 2, Votes: 1})))
	n.put(model.GuestConfigKey("n2", 103), "memory: 64\n")
	n.follow()
	err := n.m.files.Rename(t.Context(), "nodes/n2/qemu-server/103.conf", "nodes/n1/qemu-server/103.conf")
	refused(t, err, model.ErrUnavailable, "node n2 is offline: switch it on, or have another node take its guest with `sauh vm failover 103 --to n1`")
}
