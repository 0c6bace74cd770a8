package configfiles_test

import (
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const conf200 = "nodes/n1/lxc/200.conf"

func TestAContainerIsCreatedEditedAndDeletedByItsFile(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "images,rootdir")
	n.Storage("vms", "")
	files, key := n.Member.ConfigFiles, model.ConfigPrefix+conf200
	root, data, misplaced := n.Allocate("nas", 200), n.Allocate("nas", 200), n.Allocate("vms", 200)
	testutil.WantErrorWith(t, write(n, conf200, "hostname: box\n"), model.ErrInvalid, "needs rootfs")
	testutil.WantErrorWith(t, write(n, conf200, "rootfs: "+misplaced+"\n"), model.ErrInvalid, "rootdir")

	text := "rootfs: " + root + "\nunprivileged: 1\nenv: A=1\x00B=2\nlxc.cap.drop: sys_time\nlxc.cap.drop: mknod\n"
	testutil.Must(t, write(n, conf200, strings.ReplaceAll("MP0: "+data+",mp=/srv\n"+text, "\n", "\r\n")))
	if g, err := n.Member.Guests.Owner(200); err != nil || g.Kind() != model.CT ||
		string(g.Raw) != "mp0: "+data+",mp=/srv\n"+text {
		t.Fatalf("guest %+v, %v", g, err)
	}
	testutil.Must(t, write(n, conf200, text+"lxc.signal.halt = SIGUSR1\nnet0: name=eth0,bridge=vmbr0\n"))
	before := n.Get(key)
	if !regexp.MustCompile(`(?s)SIGUSR1.*net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:.*unused0: ` + data).
		MatchString(before) {
		t.Errorf("the NIC has no MAC address, or the volume was lost:\n%s", before)
	}
	for next, want := range map[string]string{
		before + "memory: much\n":                              "memory: ",
		before + "lxc.rootfs.path: /\n":                        "remove this key",
		before + "scsi0: " + data + "\n":                       "scsi0",
		before + "mp1: nas:200/none.raw,mp=/a\n":               "cannot be used",
		before + "mp1: " + misplaced + ",mp=/a\n":              "rootdir",
		before + "mp1: " + data + ",mp=/a,idmap=1\n":           "not an ID map",
		strings.Replace(before, "unprivileged: 1\n", "", 1):    "read-only option",
		strings.Replace(before, "rootfs: "+root+"\n", "", 1):   "needs its root volume",
		strings.Replace(before, "unused0: "+data+"\n", "", 1):  "`sauh ct set 200 --delete unused0`",
		strings.Replace(before, "rootfs: ", "rootfs: \x00", 1): "NUL",
	} {
		testutil.WantErrorWith(t, write(n, conf200, next), model.ErrInvalid, want)
	}
	const asVM = "nodes/n1/qemu-server/200.conf"
	testutil.WantErrorWith(t, write(n, asVM, "memory: 64\n"), model.ErrExists, "CT 200 has that ID")
	testutil.WantErrorWith(t, files.Rename(t.Context(), conf200, asVM), configfs.ErrImmutable, "cannot rename")
	err := files.Rename(t.Context(), conf200, "nodes/n2/lxc/200.conf")
	testutil.WantErrorWith(t, err, model.ErrBusy, "`sauh ct migrate 200 --to n2`")
	if got := n.Get(key); got != before {
		t.Errorf("a refused change left\n%s", got)
	}

	testutil.Must(t, files.Delete(t.Context(), conf200, configfs.Any))
	if _, err := n.Member.Guests.Owner(200); err == nil || len(n.Volumes("nas")) != 2 {
		t.Errorf("after the deletion: %v, volumes %v", err, n.Volumes("nas"))
	}
	testutil.Must(t, write(n, asVM, "memory: 64\n")) // the ID is free
	testutil.WantErrorWith(t, write(n, conf200, text), model.ErrExists, "VM 200 has that ID")
}

func TestLinesThatAreAppendedToAContainersFileAreSaved(t *testing.T) {
	const (
		tun     = "lxc.cgroup2.devices.allow: c 10:200 rwm\n"
		profile = "lxc.apparmor.profile: unconfined\n"
	)
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "images,rootdir")
	key, top := model.ConfigPrefix+conf200, "rootfs: "+n.Allocate("nas", 200)+"\n"
	snapshot := "\n[old]\n" + top
	appendLines := func(text, want string) {
		t.Helper()
		testutil.Must(t, write(n, conf200, n.Get(key)+text))
		if got := n.Get(key); got != want {
			t.Fatalf("after appending %q, the file is\n%s\nwant\n%s", text, got, want)
		}
	}
	testutil.Must(t, write(n, conf200, top+"onboot: 0\n"))
	appendLines("onboot: 1\n", top+"onboot: 1\n")
	appendLines("#one\n", top+"onboot: 1\n#one\n")
	appendLines("#two\n", top+"onboot: 1\n#one\n#two\n")
	n.Put(key, top+"env: A=1\n"+snapshot)
	appendLines("lxc.environment.runtime: B=2\n", top+"env: A=1\x00B=2\n"+snapshot)
	n.Put(key, top+snapshot)
	appendLines(tun, top+tun+snapshot)

	n.Put(key, top)
	n.AddRunning(200)
	appendLines(tun, top+tun)
	const waiting = "\n[pve:pending]\nfeatures: nesting=1\n"
	appendLines("features: nesting=1\n", top+tun+waiting)
	appendLines(profile+"onboot: 1\n", top+"onboot: 1\n"+tun+profile+waiting)
	want := n.Get(key)
	testutil.Must(t, write(n, conf200, want+"lxc.cap.drop: mknod\n"))
	testutil.Must(t, write(n, conf200, want))
	untied := strings.NewReplacer(tun, "", "onboot: 1", "onboot: 0").Replace(want)
	testutil.WantErrorWith(t, write(n, conf200, untied), model.ErrBusy, "`sauh ct shutdown 200` first")
	testutil.WantErrorWith(t, write(n, conf200, want+"lxc.rootfs.path: /\n"), model.ErrInvalid, "remove this key")
	if got := n.Get(key); got != want {
		t.Errorf("after a deleted line and refused changes, the file is\n%s", got)
	}
}

func TestLXCFilesFromBeforeContainerSupportAreNotTreatedAsGuests(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "images,rootdir")
	const (
		withVM   = "nodes/n1/lxc/100.conf"
		moved    = "nodes/n1/lxc/101.conf" // the VM is on another node
		imported = "nodes/pve1/lxc/200.conf"
	)
	testutil.Must(t, n.Create(100, "memory", "64"))
	n.Put(model.GuestConfigKey("n2", 101), "memory: 64\n")
	n.Put(model.VMIDPrefix+"101", "n1")
	strays := []string{withVM, moved, imported, "nodes/n1/lxc/201.conf"}
	for _, path := range strays {
		key := model.ConfigPrefix + path
		put := store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, []byte("onboot: 1\n"))}}
		testutil.Value(n.Other.Txn(t.Context(), put))(t)
	}
	n.Sync()
	onlyVMs := func() {
		t.Helper()
		list := testutil.Value(n.Member.Backend.Guests.List(t.Context()))(t)
		if len(list) != 2 || list[0].Kind() != model.VM || list[1].Kind() != model.VM || list[1].Node != "n2" {
			t.Errorf("guests: %+v", list)
		}
	}
	onlyVMs()
	for _, id := range []model.VMID{101, 201} {
		if kv, err := state.ReadGuestFile(t.Context(), n.Other, "n1", id); err != nil || kv.ModRevision != 0 {
			t.Errorf("a start of guest %d on n1 would read %s: %v", id, kv.Key, err)
		}
	}
	container := "rootfs: " + n.Allocate("nas", 200) + "\n"
	testutil.WantErrorWith(t, write(n, conf200, container), model.ErrExists, "the unused file "+imported+" has that ID")

	for _, path := range strays {
		const text = "Anything\r\n"
		testutil.Must(t, write(n, path, text))
		warnings := strings.Join(n.Member.ConfigFiles.Warnings(path), "\n")
		if got := n.Get(model.ConfigPrefix + path); got != text || !strings.Contains(warnings, "has no effect") {
			t.Errorf("%s has %q, with the warnings %q", path, got, warnings)
		}
		testutil.Must(t, n.Member.ConfigFiles.Delete(t.Context(), path, configfs.Any))
	}
	onlyVMs()
	testutil.Must(t, write(n, conf200, container))
}
