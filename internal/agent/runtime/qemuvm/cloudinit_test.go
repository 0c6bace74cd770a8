package qemuvm_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestStartGeneratesCloudInitDrive(t *testing.T) {
	testutil.NeedRoot(t)
	agenttest.RequireQEMUImg(t)
	n, _, d := agenttest.NewStartNode(t)
	n.Delete(model.GuestConfigKey("n1", 100))
	dir := n.Storage("nas", "\tshared 1")
	drive := filepath.Join(dir, "images/100/vm-100-cloudinit.raw")
	n.Put(state.StorageCfgKey,
		strings.Replace(n.Get(state.StorageCfgKey), "content images", "content images,snippets", 1))
	testutil.Must(t, os.MkdirAll(filepath.Join(dir, "snippets"), 0o755))
	testutil.Must(t,
		os.WriteFile(filepath.Join(dir, "snippets/vendor.yaml"), []byte("#cloud-config\nruncmd: [date]\n"), 0o600))
	testutil.Must(t, n.Create(100, "name", "web", "memory", "32", "scsi9", "nas:cloudinit", "ciuser", "ann",
		"cipassword", "open sesame",
		"cicustom", "vendor=nas:snippets/vendor.yaml"))
	if got := n.GuestConfig(100)["scsi9"]; got != "nas:100/vm-100-cloudinit.raw,media=cdrom,size=4M" {
		t.Errorf("the drive is %s", got)
	}
	if kept := n.GuestConfig(100)["cipassword"]; !strings.HasPrefix(kept, "$6$") {
		t.Errorf("the password is kept as %s", kept)
	}
	if err := n.Start(100); err == nil || !slices.Contains(d.Take(), "qemu") {
		t.Fatalf("QEMU was not run: %v", err)
	}
	image, err := os.ReadFile(drive)
	testutil.Must(t, err)
	for _, want := range []string{"hostname: web\n", "user: ann\n", "password: $6$", "runcmd: [date]\n"} {
		if !bytes.Contains(image, []byte(want)) {
			t.Errorf("the drive does not contain %q", want)
		}
	}

	// The drive is generated from the configuration, so losing it is harmless.
	testutil.Must(t, os.Remove(drive))
	testutil.Must(t, n.Set("", "cicustom", "ciuser", "bob"))
	_ = n.Start(100)
	if image, err := os.ReadFile(drive); err != nil || !bytes.Contains(image, []byte("user: bob\n")) {
		t.Errorf("the drive was not regenerated after a change: %v", err)
	}

	n.Storage("fast", "")
	for _, to := range []string{"fast", "nas"} { // and back again
		testutil.Must(t, n.Set("", "", "scsi9", to+":cloudinit"))
		if conf := n.GuestConfig(100); !strings.HasPrefix(conf["scsi9"], to+":") || conf["unused0"] != "" {
			t.Errorf("on %s the guest has the drive %s, and unused %q", to, conf["scsi9"], conf["unused0"])
		}
	}

	testutil.Must(t, n.Set("", "", "cicustom", "user=nas:snippets/none.yaml"))
	d.Take()
	testutil.WantError(t, n.Start(100), model.ErrNotFound, "cicustom: volume nas:snippets/none.yaml does not exist")
	if slices.Contains(d.Take(), "qemu") {
		t.Error("the guest started without its cloud-init data")
	}
}

func TestRunningGuestShowsItsCloudInitSettings(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100),
		"ciuser: bob\nname: web\nscsi9: nas:100/vm-100-cloudinit.qcow2,media=cdrom\n")
	n.Put(model.GuestConfigKey("n1", 101), "name: db\n")
	api := n.Member.Backend.CloudInit
	testutil.Must(t, api.RegenerateCloudInit(t.Context(), 100))
	testutil.WantError(t, api.RegenerateCloudInit(t.Context(), 101), model.ErrInvalid,
		"guest 101 has no cloud-init drive; add one with `sauh vm set 101 --set scsi9=STORAGE:cloudinit`")
	n.AddRunning(100)
	testutil.WantError(t, api.RegenerateCloudInit(t.Context(), 100), model.ErrBusy,
		"guest 100 is running; stop and start it to regenerate its cloud-init drive")
	rows, err := api.CloudInitRows(t.Context(), 100)
	testutil.Must(t, err)
	if want := []cloudinit.Row{{Key: "ciuser", Value: "bob"}, {Key: "name", Value: "web"}}; !slices.Equal(rows, want) {
		t.Errorf("rows: %v", rows)
	}
}

func TestLocalCloudInitDriveDoesNotPreventHA(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n, g, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n\tlate-writes no\n")
	n.Storage("own", "\tlate-writes yes\n")
	n.Put(model.GuestConfigKey("n1", 100),
		"memory: 32\nvirtio0: "+n.Allocate("nas", 100)+"\nscsi9: own:100/vm-100-cloudinit.qcow2,media=cdrom\n")
	testutil.Must(t, n.Member.Backend.HA.HAAdd(t.Context(), api.HAResource{SID: "vm:100"}))
	n.SetEpoch(7)
	_ = n.Start(100) // creates the drive, which this node did not have
	if calls := g.Calls("protect"); len(calls) != 1 || calls[0].Group.OnDeadline != lease.FreezeGroup {
		t.Errorf("the guard calls are %+v", calls)
	}
	if diff := cmp.Diff([]string{"own:100/vm-100-cloudinit.qcow2"}, n.Volumes("own")); diff != "" {
		t.Error(diff)
	}
	n.Sync()
	all, err := hacontrol.ReadCluster(n.Member.Cache.Snapshot(), n.Member.Worker.Rules)
	testutil.Must(t, err)
	if seen := hacontrol.Guests(n.Member.Cache.Snapshot(), all, "n1")[0]; seen.Local != "" ||
		!slices.Equal(seen.Storages, []string{"nas"}) {
		t.Errorf("HA sees %+v", seen)
	}
}
