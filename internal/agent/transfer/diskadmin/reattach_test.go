package diskadmin_test

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const leftCD = "own:iso/x.iso,media=cdrom"

// recoveredNode is n1 with the guest 100, which HA has recovered from n2, the local storage "own" and the shared
// storage "nas". n2 is offline.
type recoveredNode struct {
	*agenttest.Node
	t *testing.T
}

func newRecoveredNode(t *testing.T, conf string) recoveredNode {
	agenttest.RequireQEMUImg(t)
	n := recoveredNode{agenttest.NewNode(t), t}
	isos := filepath.Join(n.StorageFor("own", "images,rootdir,iso"), "template/iso")
	testutil.Must(t, os.MkdirAll(isos, 0o700))
	testutil.Must(t, os.WriteFile(filepath.Join(isos, "x.iso"), make([]byte, 2048), 0o600))
	n.Storage("nas", "\tshared 1\n")
	n.Put(model.NodePrefix+"n2", `{"name":"n2","id":2}`)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n"+conf)
	return n
}

func (n recoveredNode) recordLeftBehind(node string, lines map[string]string) {
	n.Put(model.LeftBehindKey(100, node), string(state.MustJSON(lines)))
}

func (n recoveredNode) run(table string) {
	n.t.Helper()
	clitest.Run(n.t, n.Member.Backend, table)
	n.Sync()
}

func (n recoveredNode) wantLeftBehind(node, want string) {
	n.t.Helper()
	if got := n.Get(model.LeftBehindKey(100, node)); got != want {
		n.t.Errorf("left on %s: %q, want %q", node, got, want)
	}
}

func TestReattachUsesOriginalSlotOrAddsUnusedDisk(t *testing.T) {
	n := newRecoveredNode(t,
		"ide2: none,media=cdrom\nscsi2: nas:100/vm-100-disk-8.raw\nunused0: nas:100/vm-100-disk-9.raw\n")
	free, taken, unused := n.Allocate("own", 100), n.Allocate("own", 100), n.Allocate("own", 100)
	drv := testutil.Value(n.Member.Storages.Driver("own"))(t)
	saved := storage.Allocation{VMID: 100, Name: "vm-100-state-suspend", Size: 1 << 20}
	memory := testutil.Value(drv.Allocate(t.Context(), saved))(t)
	n.recordLeftBehind("n1", map[string]string{
		"ide2": leftCD, "scsi1": free + ",size=1M,ssd=1", "scsi2": taken + ",size=1M",
		"unused0": unused, "vmstate": memory.ID,
	})
	n.run("sauh vm reattach 100 --list => would be attached as unused1: scsi2 is in use\n" +
		"sauh vm reattach 100 --only ide2 => ^attached own:iso/x.iso as ide2\\s*$\n" +
		"sauh vm reattach 100 => no longer matches\n" +
		"! sauh vm reattach 100 => has left anything behind")
	got := n.GuestConfig(100)
	for key, want := range map[string]string{
		"ide2": leftCD, "scsi1": free + ",size=1M,ssd=1", "scsi2": "nas:", "unused0": "nas:",
		"unused1": taken, "unused2": unused, "unused3": memory.ID,
	} {
		if !strings.HasPrefix(got[key], want) {
			t.Errorf("%s is %q, want %q", key, got[key], want)
		}
	}
	if got["vmstate"]+got["lock"] != "" {
		t.Errorf("the guest would resume: %v", got)
	}
	n.wantLeftBehind("n1", "")
}

func TestAContainerGetsItsMountPointBack(t *testing.T) {
	n := newRecoveredNode(t, "")
	n.Delete(model.GuestConfigKey("n1", 100))
	n.Put(model.VMIDPrefix+"100", string(model.CT.VMIDRecord("n1")))
	n.Put(model.CT.ConfigKey("n1", 100), "rootfs: "+n.Allocate("own", 100)+",size=1M\nunprivileged: 1\n")
	mount := n.Allocate("own", 100) + ",mp=/data,size=1M"
	n.recordLeftBehind("n1", map[string]string{"mp0": mount})
	n.run("sauh ct reattach 100 => as mp0")
	if got := n.Get(model.CT.ConfigKey("n1", 100)); !strings.Contains(got, "mp0: "+mount) {
		t.Errorf("the container is\n%s", got)
	}
}

func TestAnHAResourceGetsALocalDiskBackAsUnused(t *testing.T) {
	n := newRecoveredNode(t, "")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	n.recordLeftBehind("n1", map[string]string{"scsi1": n.Allocate("own", 100), "ide2": leftCD})
	n.run("sauh vm reattach 100 => (?s)as ide2.*as unused0: as scsi1, HA could no longer recover")
}

func TestAVolumeOfAnotherNodeIsNotMistakenForOneOfTheSameName(t *testing.T) {
	n := newRecoveredNode(t, "")
	volume := n.Allocate("own", 100)
	n.Put(model.GuestConfigKey("n1", 100), "scsi0: "+volume+"\n")
	n.recordLeftBehind("n2", map[string]string{"unused0": volume, "ide2": leftCD, "vmstate": n.Allocate("nas", 100)})
	n.run("! sauh vm reattach 100 => only node n2 has it; start node n2, which is offline, and then run " +
		"`sauh vm migrate 100 --to n2`")
	n.wantLeftBehind("n2", `{"unused0":"`+volume+`"}`) // this node has the other two as well
	n.run("! sauh vm reattach 100 --discard => node n2, which has .* is offline")
	n.Member.Disks.Online = func(string) bool { return true }
	n.run("sauh vm reattach 100 --discard => `sauh storage free " + volume + " --node n2`")
	if n.wantLeftBehind("n2", ""); len(n.Volumes("own")) == 0 {
		t.Error("a volume was deleted")
	}
}

func TestANewVolumeDoesNotGetTheNameOfOneThatWasLeftBehind(t *testing.T) {
	n := newRecoveredNode(t, "")
	n.Put(model.GuestConfigKey("n1", 101), "scsi2: "+n.Allocate("own", 101)+"\n")
	n.recordLeftBehind("n2", map[string]string{
		"unused0": "own:100/vm-100-disk-0.qcow2", "unused1": "own:100/vm-100-disk-2.raw",
	})
	n.run("sauh vm set 100 --scsi1 own:0.01\nsauh vm disk reassign 101 scsi2 100")
	if c := n.GuestConfig(100); !strings.Contains(c["scsi1"], "disk-1.") || !strings.Contains(c["scsi2"], "disk-3.") {
		t.Errorf("the guest is %v", c)
	}
}

func TestFailedReattachKeepsTheLeftoverRecord(t *testing.T) {
	n := newRecoveredNode(t, "ide2: own:iso/other.iso,media=cdrom\n")
	n.recordLeftBehind("n1", map[string]string{
		"ide2": leftCD, "ide3": "own:iso/gone.iso,media=cdrom", "scsi1": "own:100/vm-100-disk-4.raw",
	})
	before := n.Get(model.LeftBehindKey(100, "n1"))
	n.run("! sauh vm reattach 100 => (?s)ide2 is in use.*restore the image.*no longer exists\n" +
		"! sauh vm reattach 100 --only scsi9 --discard => has left scsi9 behind")
	n.wantLeftBehind("n1", before)
}

func TestDestroyDeletesRecordOfLeftBehindDisks(t *testing.T) {
	n := newRecoveredNode(t, "")
	n.recordLeftBehind("n2", map[string]string{"unused0": "own:100/vm-100-disk-0.raw"})
	testutil.Must(t, n.DestroyGuest(100))
	n.wantLeftBehind("n2", "")
}

func TestReattachingNeedsThePrivilegesOfTheEdit(t *testing.T) {
	n := newRecoveredNode(t, "")
	n.recordLeftBehind("n1", map[string]string{"ide2": leftCD, "unused0": n.Allocate("own", 100)})
	post := func(token, path, form string) *httptest.ResponseRecorder {
		r := httptest.NewRequestWithContext(t.Context(), "POST", "https://n1"+api.Prefix+path, strings.NewReader(form))
		if token == "" {
			r = r.WithContext(rest.WithLocal(t.Context()))
		} else {
			r.Header.Set("Authorization", "PVEAPIToken=ann@pve!cli="+token)
		}
		w := httptest.NewRecorder()
		n.Member.Handler.ServeHTTP(w, r)
		return w
	}
	n.run("sauh api post /access/users userid=ann@pve")
	var token struct{ Data struct{ Value string } }
	testutil.Must(t, json.Unmarshal(post("", "/access/users/ann@pve/token/cli", "privsep=0").Body.Bytes(), &token))
	var granted []string
	for _, step := range []struct{ form, path, privilege string }{
		{form: "only=scsi9", privilege: "VM.Config.Disk"},
		{"only=ide2", "/vms/100", "VM.Config.CDROM"},
		{"only=ide2", "/storage/own", "Datastore.Audit"},
		{form: "only=ide2"},
		{form: "discard=1", privilege: "VM.Config.Disk"},
		{"", "/vms/100", "VM.Config.Disk"},
		{},
	} {
		w := post(token.Data.Value, "/sauh/nodes/n1/qemu/100/reattach", step.form)
		if (w.Code == 200) != (step.privilege == "") || !strings.Contains(w.Body.String(), step.privilege) {
			t.Fatalf("%+v with %v: %d %s", step, granted, w.Code, w.Body)
		}
		if step.path != "" && !slices.Contains(granted, step.privilege) {
			granted = append(granted, step.privilege)
			n.run(fmt.Sprintf("sauh api post /access/roles roleid=r%d privs=%s\n"+
				"sauh api put /access/acl users=ann@pve roles=r%[1]d path=%[3]s", len(granted), step.privilege,
				step.path))
		}
	}
	n.wantLeftBehind("n1", "")
}
