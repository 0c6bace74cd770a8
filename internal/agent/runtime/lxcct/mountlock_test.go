package lxcct_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

func TestOnlyTheLocksOfInterruptedMountsAreRemovedAtTheStart(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "images,rootdir")
	locks := map[model.VMID]string{200: "mounted", 201: "mounted", 202: "backup"}
	for id, lock := range locks {
		text := "rootfs: " + n.Allocate("nas", id) + "\n"
		path := model.CT.ConfigPath("n1", id)
		testutil.Value(n.Member.ConfigFiles.Put(t.Context(), path, []byte(text), configfs.Any))(t)
		n.Put(model.ConfigPrefix+path, text+"lock: "+lock+"\n")
	}
	records := n.Agent.Opts.Paths.MountLocks()
	testutil.Must(t, os.MkdirAll(records, 0o700))
	for _, id := range []string{"200", "202", "203"} {
		testutil.Must(t, os.WriteFile(filepath.Join(records, id), nil, 0o600))
	}
	n.Member.ContainerVolumes.RecoverMounts(t.Context(), n.Member.Log)
	for id := range locks {
		text := n.Get(model.ConfigPrefix + model.CT.ConfigPath("n1", id))
		if strings.Contains(text, "lock:") == (id == 200) {
			t.Errorf("container %s has\n%s", id, text)
		}
	}
	if left := testutil.Value(os.ReadDir(records))(t); len(left) > 0 {
		t.Errorf("records are left: %v", left)
	}
}
