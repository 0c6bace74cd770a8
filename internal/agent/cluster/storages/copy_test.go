package storages_test

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// The names are those of the Kubernetes CSI driver, whose volumes belong to a guest that does not exist.
const (
	claim    = "own:9999/vm-9999-pvc-3b76c8aa-1024-4f2e-88ca-8b3e27e27f65.raw"
	snapshot = "own:9999/vm-9999-snapshot-0d1f.raw"
)

func nodeWithClaim(t *testing.T) (n *agenttest.Node, dir string) {
	agenttest.RequireQEMUImg(t)
	n = agenttest.NewNode(t)
	dir = n.Storage("own", "")
	a := storage.Allocation{VMID: 9999, Name: storage.BaseName(claim), Size: 4096}
	testutil.Value(n.Member.Storages.AllocateVolume(t.Context(), "own", a))(t)
	testutil.Must(t, os.WriteFile(fileOf(dir, claim), []byte(strings.Repeat("data", 1024)), 0o600))
	return n, dir
}

func fileOf(dir, volid string) string {
	return filepath.Join(dir, "images/9999", storage.BaseName(volid))
}

func wantData(t *testing.T, file string) {
	t.Helper()
	if got, err := os.ReadFile(file); string(got) != strings.Repeat("data", 1024) {
		t.Errorf("%s contains %.20q: %v", file, got, err)
	}
}

func TestAVolumeIsCopiedUnderANewName(t *testing.T) {
	n, dir := nodeWithClaim(t)
	n.Put(model.GuestConfigKey("n1", 100), "scsi1: "+claim+"\n")
	copyTo := func(volume, target, node string) error {
		return n.Run(n.Member.Backend.Files.CopyVolume(t.Context(), api.VolumeCopy{
			Volume: volume, Target: target, TargetNode: node,
		}))
	}
	testutil.Must(t, copyTo(claim, snapshot, ""))
	wantData(t, fileOf(dir, snapshot))
	for want, err := range map[string]error{
		"already exists on n1":          copyTo(claim, snapshot, "n1"),
		"does not exist":                copyTo("own:9999/vm-9999-none.raw", "own:9999/vm-9999-b.raw", ""),
		"storage 'none' does not exist": copyTo(claim, "none:vm-9999-b", ""),
		"not a valid name":              copyTo(claim, "own:../9999/vm-9999-b.raw", ""),
		"not a disk volume":             copyTo("own:iso/a.iso", "own:9999/vm-9999-b.raw", ""),
		"target_node":                   copyTo(claim, claim, "n7"),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	n.Delete(model.GuestConfigKey("n1", 100))
	f := testutil.Value(os.OpenFile(fileOf(dir, claim), os.O_RDWR, 0))(t)
	defer f.Close()
	testutil.Must(t, storage.LockImage(f))
	if err := copyTo(claim, "own:9999/vm-9999-b.raw", ""); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("a volume that another program writes: %v", err)
	}
	if got := n.Volumes("own"); len(got) != 2 {
		t.Errorf("the storage holds %v", got)
	}
}

func TestAVolumeIsCopiedToAnotherNode(t *testing.T) {
	n, _ := nodeWithClaim(t)
	other := agenttest.NewNode(t)
	otherDir := other.Storage("own", "")
	files := storages.NewFiles(storages.FilesDeps{
		Storages: n.Member.Storages, Tasks: n.Agent.Tasks,
		Peers: n.Receiver(func(w http.ResponseWriter, r *http.Request) {
			v, err := other.Member.Storages.ReceiveCopy(r.Context(), r.URL.Query().Get("target"), r.Body)
			out := peer.Response[string]{Data: v.ID}
			if err != nil {
				out.Kind, out.Error = model.KindOf(err), err.Error()
			}
			_ = json.NewEncoder(w).Encode(out)
		}),
	})
	send := func(target string) error {
		return n.Run(files.CopyVolume(t.Context(), api.VolumeCopy{Volume: claim, Target: target, TargetNode: "n2"}))
	}
	testutil.Must(t, send(claim))
	wantData(t, fileOf(otherDir, claim))
	if err := send(claim); err == nil || !strings.Contains(err.Error(), "already exists") {
		t.Errorf("a second copy: %v", err)
	}

	const converted = "own:9999/vm-9999-b.qcow2"
	testutil.Must(t, send(converted))
	f := testutil.Value(os.Open(fileOf(otherDir, converted)))(t)
	defer f.Close()
	if h, err := storage.ReadHeader(f); !h.IsQCOW2 || h.Size != 4096 {
		t.Errorf("the converted copy has the header %+v: %v", h, err)
	}
	if got := n.Volumes("own"); len(got) != 1 {
		t.Errorf("the source storage holds %v", got)
	}
}
