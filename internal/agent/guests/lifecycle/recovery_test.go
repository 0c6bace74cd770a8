package lifecycle_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// noNICRuntime is a fake VM runtime that refuses VMs with a NIC.
type noNICRuntime struct {
	*fakeRuntime
	memoryMiB int64
}

func (noNICRuntime) Kind() model.GuestKind { return model.VM }

func (p noNICRuntime) MemoryMiB() int64 { return p.memoryMiB }

func (p noNICRuntime) Plan(
	_ context.Context, _ model.VMID, conf *pveconf.Guest, _ storages.Set, _ *pveconf.SavedMemory,
) (guest.Plan, error) {
	if len(conf.Nets()) > 0 {
		return nil, errors.New("no such bridge")
	}
	p.memoryMiB = conf.MemoryMiB()
	return p, nil
}

func TestHAStartOmitsSettingsThatWouldMakeItFail(t *testing.T) {
	const cd, nic = "nas:iso/gone.iso,media=cdrom", "memory: 32\n\n[PENDING]\nnet0: virtio,bridge=vmbr9\n"
	const disk = "\nmemory: 32\nvirtio0: nas:200/vm-200-disk-0.raw\n"
	const more = "memory: 32\n\n[PENDING]\nmemory: 64\n"
	for name, tt := range map[string]struct {
		config, want, left string
		fenced             []ha.FenceMarker
	}{
		"a vanished CD":                     {"ide2: " + cd + disk, "ide2: none,media=cdrom" + disk, cd, nil},
		"a change that prevents the start":  {nic, nic, "", nil},
		"a change that allows the start":    {more, "memory: 64\n", "", nil},
		"memory that other guests may need": {more, more, "", []ha.FenceMarker{{Node: "n2", Epoch: 2}}},
		"memory after a user's edit":        {more, "memory: 64\n", "", []ha.FenceMarker{{Node: "n2", Epoch: 2}}},
		"more memory than the node has": {
			more[:len(more)-1] + "000000\n", more[:len(more)-1] + "000000\n", "", nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, calls := agenttest.NewStartNode(t)
			n.Member.Starter.Runtimes = []guest.Runtime{
				noNICRuntime{fakeRuntime: &fakeRuntime{record: calls.Record, done: make(chan struct{})}},
			}
			n.Storage("nas", "\tshared 1\n")
			n.Put(state.HAResourcesKey, "vm: 200\n")
			config, protected := model.GuestConfigKey("n1", 200), model.ProtectedPrefix+"200"
			testutil.Value(n.Other.Txn(t.Context(), store.Txn{
				If:   []store.Cond{{Key: config}, {Key: protected}},
				Then: []store.Op{store.Put(config, []byte(tt.config)), store.Put(protected, []byte(`{"node":"n1"}`))},
			}))(t)
			if n.Sync(); strings.HasSuffix(name, "edit") {
				n.Put(config, tt.config)
			}
			n.SetEpoch(3)
			warned := false
			testutil.Must(t, n.Member.Starter.Start(t.Context(), lifecycle.Request{
				ID: 200, HAOnly: true, Markers: tt.fenced,
				Log: func(format string, _ ...any) { warned = warned || strings.Contains(format, "starts without") },
			}))
			if got := n.Get(model.GuestConfigKey("n1", 200)); got != tt.want || warned == (tt.want == "memory: 64\n") {
				t.Errorf("warned: %v; the configuration is %q, want %q", warned, got, tt.want)
			}
			if got := n.Get(model.LeftBehindKey(200, "n1")); !strings.Contains(got, tt.left) ||
				(got == "") != (tt.left == "") {
				t.Errorf("the leftover record is %q, want %q", got, tt.left)
			}
			p := n.Member.Processes.Get(200)
			testutil.Must(t, p.StopNow(t.Context()))
			testutil.Must(t, p.WaitCleaned(t.Context()))
		})
	}
}
