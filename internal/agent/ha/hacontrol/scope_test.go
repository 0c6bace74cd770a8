package hacontrol

import (
	"log/slog"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// snapshotWith returns a snapshot in which the keys exist.
func snapshotWith(t *testing.T, keys ...string) storecache.Snapshot {
	st := mem.New().Open("n1")
	for _, key := range keys {
		txn := store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, []byte("\n"))}}
		testutil.Value(st.Txn(t.Context(), txn))(t)
	}
	m := storecache.New(st, slog.New(slog.DiscardHandler), nil)
	var wg sync.WaitGroup
	t.Cleanup(func() { wg.Wait(); _ = st.Close() })
	wg.Go(func() { m.Run(t.Context()) })
	<-m.Loaded()
	return m.Snapshot()
}

func TestNonHAGuestChangeWakesOnlyItsNodesWorker(t *testing.T) {
	// Guest 101 has an HA status, and 102 a protection record, which says which node may run an HA-managed guest.
	s := snapshotWith(t, model.HAStatusPrefix+"vm:101", model.ProtectedPrefix+"102")
	w := NewWorker(WorkerDeps{Node: "n1"})
	for key, want := range map[string]struct{ manager, worker bool }{
		model.GuestConfigKey("n1", 100): {false, true},
		model.GuestConfigKey("n2", 100): {false, false},
		model.VMIDPrefix + "100":        {false, false},
		model.HAIdlePrefix + "n2":       {false, false},
		model.GuestConfigKey("n2", 101): {true, false},
		model.GuestConfigKey("n1", 102): {true, true},
		state.HAResourcesKey:            {true, true},
		model.LivePrefix + "n2":         {true, true},
	} {
		if manager, worker := concernsHA(s, key), w.viewDependsOn(s, key); manager != want.manager ||
			worker != want.worker {
			t.Errorf("%s wakes the manager: %t, the worker: %t; want %+v", key, manager, worker, want)
		}
	}
}

func TestTheWorkerKeepsTrackOfAGuestThatHasRun(t *testing.T) {
	var keys []string
	for id := model.VMID(100); id < 105; id++ {
		keys = append(keys, model.GuestConfigKey("n1", id))
	}
	s, tracked := snapshotWith(t, keys...), trackedGuests{}
	v := ha.LocalView{
		Resources: map[model.VMID]pveconf.HAState{101: pveconf.HAStarted, 200: pveconf.HAStarted},
		Protected: map[model.VMID]ha.Protected{101: {}, 102: {}},
		Processes: map[model.VMID]ha.Process{103: {}},
	}
	for _, when := range []string{"running", "stopped"} {
		var ids []model.VMID
		for _, g := range tracked.configs(s, "n1", v) {
			ids = append(ids, g.ID)
		}
		if got := state.JoinIDs(ids); got != "101, 102, 103" {
			t.Errorf("with guest 103 %s, the view has %s", when, got)
		}
		v.Processes = nil
	}
}
