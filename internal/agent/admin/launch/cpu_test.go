package launch_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAVMGetsACPUThatBootsItsImage(t *testing.T) {
	const small = " disk=0.01 start=0 network=none full=1"
	f := newFixture(t)
	for params, want := range map[string]string{
		"rocky:9": "", "rocky:10": "x86-64-v3", "rocky:10 config=cpu=max": "max",
	} {
		if got := f.GuestConfig(f.mustLaunch("image=" + params + small).VMID)["cpu"]; got != want {
			t.Errorf("%s: the CPU is %q, want %q", params, got, want)
		}
	}
	refused := func(params, want string) {
		t.Helper()
		_, _, err := f.launch("image=" + params + small)
		wantError(t, err, want)
	}
	refused("rocky:9 config=cpu=kvm64", "use cpu=x86-64-v2")
	refused("rocky:10 config=cpu=x86-64-v2-AES", "use cpu=x86-64-v3")
	refused("rocky:10 config=cpu=sauh", "use cpu=x86-64-v3")
	node := testutil.Value(storecache.Get[model.Node](f.Member.Cache.Snapshot(), model.NodePrefix+"n1"))(t).Value
	node.CPUFeatures = strings.Join(cpu.Of(cpu.Floor), " ")
	f.Put(model.NodePrefix+"n1", string(state.MustJSON(node)))
	refused("rocky:10", "the image needs an x86-64-v3 CPU")
	refused("rocky:10 node=n1", "which node n1 does not offer")
}
