package agent

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

func TestAStartTellsTheGuestsCloudInit(t *testing.T) {
	needsQemuImg(t)
	n, _, d := startNode(t)
	n.delete(model.GuestConfigKey("n1", 100))
	dir := n.storage("nas", "\tshared 1")
	drive := filepath.Join(dir, "images/100/vm-100-cloudinit.raw")
	n.put(storageCfgKey, strings.Replace(n.get(storageCfgKey), "content images", "content images,snippets", 1))
	must(t, os.MkdirAll(filepath.Join(dir, "snippets"), 0o755))
	must(t, os.WriteFile(filepath.Join(dir, "snippets/vendor.yaml"), []byte("#cloud-config\nruncmd: [date]\n"), 0o600))
	must(t, n.create(100, "name", "web", "memory", "32", "scsi9", "nas:cloudinit", "ciuser", "ann", "cipassword", "open sesame",
		"cicustom", "vendor=nas:snippets/vendor.yaml"))
	if got := n.conf(100)["scsi9"]; got != "nas:100/vm-100-cloudinit.raw,media=cdrom,size=4M" {
		t.Errorf("the drive is %s", got)
	}
	if kept := n.conf(100)["cipassword"]; !strings.HasPrefix(kept, "$6$") {
		t.Errorf("the password is kept as %s", kept)
	}
	if err := n.start(100); err == nil || !slices.Contains(d.take(), "qemu") {
		t.Fatalf("QEMU was not run: %v", err)
	}
	image, err := os.ReadFile(drive)
	must(t, err)
	for _, want := range []string{"hostname: web\n", "user: ann\n", "password: $6$", "runcmd: [date]\n"} {
		if !bytes.Contains(image, []byte(want)) {
			t.Errorf("the drive does not say %q", want)
		}
	}

	// What lies there is made from the configuration, so a drive that is lost is no loss.
	must(t, os.Remove(drive))
	must(t, n.set("", "cicustom", "ciuser", "bob"))
	_ = n.start(100)
	if image, err := os.ReadFile(drive); err != nil || !bytes.Contains(image, []byte("user: bob\n")) {
		t.Errorf("after a change the drive says what it said before: %v", err)
	}

	n.storage("fast", "")
	for _, to := range []string{"fast", "nas"} { // and back again
		must(t, n.set("", "", "scsi9", to+":cloudinit"))
		if conf := n.conf(100); !strings.HasPrefix(conf["scsi9"], to+":") || conf["unused0"] != "" {
			t.Errorf("on %s the guest has the drive %s, and unused %q", to, conf["scsi9"], conf["unused0"])
		}
	}

	must(t, n.set("", "", "cicustom", "user=nas:snippets/none.yaml"))
	d.take()
	refused(t, n.start(100), model.ErrNotFound, "cicustom: volume nas:snippets/none.yaml does not exist")
	if slices.Contains(d.take(), "qemu") {
		t.Error("a guest starts that cannot be told what it should be")
	}
}

func TestAGuestThatRunsShowsWhatItWasTold(t *testing.T) {
	n := newNode(t)
	n.put(model.GuestConfigKey("n1", 100), "ciuser: bob\nname: web\nscsi9: nas:100/vm-100-cloudinit.qcow2,media=cdrom\n")
	n.put(model.GuestConfigKey("n1", 101), "name: db\n")
	api := n.m.roles.CloudInit
	must(t, api.RemakeCloudInit(t.Context(), 100))
	refused(t, api.RemakeCloudInit(t.Context(), 101), model.ErrInvalid,
		"guest 101 has no cloud-init drive: `sauh vm set 101 --set scsi9=STORAGE:cloudinit` gives it one")
	n.runs(100)
	refused(t, api.RemakeCloudInit(t.Context(), 100), model.ErrBusy,
		"guest 100 runs, and its cloud-init drive is made anew when it starts: stop and start it")
	rows, err := api.CloudInitRows(t.Context(), 100)
	must(t, err)
	if want := []cloudinit.Row{{Key: "ciuser", Value: "bob"}, {Key: "name", Value: "web"}}; !slices.Equal(rows, want) {
		t.Errorf("rows: %v", rows)
	}
}

func TestACloudInitDriveTiesNoGuestToItsNode(t *testing.T) {
	needsQemuImg(t)
	n, g, _ := startNode(t)
	n.storage("nas", "\tshared 1\n\tlate-writes no\n")
	n.storage("own", "\tlate-writes yes\n")
	n.put(model.GuestConfigKey("n1", 100), "memory: 32\nvirtio0: "+n.allocate("nas", 100)+"\nscsi9: own:100/vm-100-cloudinit.qcow2,media=cdrom\n")
	must(t, n.m.roles.HA.HAAdd(t.Context(), api.HAResource{SID: "vm:100"}))
	n.leased(7)
	_ = n.start(100) // makes the drive, which this node did not have
	if calls := g.calls("protect"); len(calls) != 1 || calls[0].Group.OnDeadline != lease.FreezeGroup {
		t.Errorf("the guard was asked %+v", calls)
	}
	if diff := cmp.Diff([]string{"own:100/vm-100-cloudinit.qcow2"}, n.volumes("own")); diff != "" {
		t.Error(diff)
	}
	n.follow()
	all, err := readCluster(n.m.mirror.Snapshot(), n.m.worker.book)
	must(t, err)
	if seen := haGuests(n.m.mirror.Snapshot(), all, "n1")[0]; seen.Local != "" || !slices.Equal(seen.Storages, []string{"nas"}) {
		t.Errorf("HA sees %+v", seen)
	}
}
