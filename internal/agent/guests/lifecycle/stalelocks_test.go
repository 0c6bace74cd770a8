package lifecycle_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// fakeRBD reports a lock of 192.0.2.2 on every image, and records its removal in a file next to the script.
const fakeRBD = `#!/bin/sh
case "$*" in
*"lock ls"*) echo '[{"id":"auto 1","locker":"client.7","address":"192.0.2.2:0/1"}]' ;;
*"lock rm"*) touch "$0.removed" ;;
*) echo '{}' ;;
esac
`

func TestRBDLockIsBrokenOnlyWithALeaseAndWhileItsHolderIsFenced(t *testing.T) {
	for name, c := range map[string]struct{ lease, fenced, broken bool }{
		"recovery":              {lease: true, fenced: true, broken: true},
		"no lease":              {fenced: true},
		"the node has rejoined": {lease: true},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, calls := agenttest.NewStartNode(t)
			bin := t.TempDir()
			testutil.Must(t, os.WriteFile(filepath.Join(bin, "rbd"), []byte(fakeRBD), 0o700))
			t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
			n.Member.Starter.Runtimes = []guest.Runtime{&fakeRuntime{record: calls.Record, done: make(chan struct{})}}
			n.Put(state.StorageCfgKey, strings.Replace(agenttest.RBDStorages("ceph"), "images", "rootdir", 1))
			n.Put(state.HAResourcesKey, "ct: 200\n")
			n.Put(otherKind.ConfigKey("n1", 200), "rootfs: ceph:vm-200-disk-0\n")
			n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Cluster: "192.0.2.2"})))
			n.Put(model.LivePrefix+"n2", string(state.MustJSON(model.Live{Fenced: c.fenced})))
			if c.lease {
				n.SetEpoch(3)
			}

			markers := []ha.FenceMarker{{Node: "n2", Epoch: 4}}
			err := n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 200, Markers: markers, Log: t.Logf})
			if c.lease {
				testutil.Must(t, err)
				p := n.Member.Processes.Get(200)
				testutil.Must(t, errors.Join(p.StopNow(t.Context()), p.WaitCleaned(t.Context())))
			} else if !errors.Is(err, model.ErrNoQuorum) {
				t.Errorf("got %v, want no quorum", err)
			}
			if _, err := os.Stat(filepath.Join(bin, "rbd.removed")); (err == nil) != c.broken {
				t.Errorf("the lock was broken: %t", err == nil)
			}
		})
	}
}
