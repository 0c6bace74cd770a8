package launch_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/testutil"
)

const localHA = vm + "network=none node=n1 ha=1 storage=disk"

func withSecondNode(f *fixture) *fixture {
	f.addNode("n2", 2)
	f.Member.ReplicaSetup.FreeSpace = func(context.Context, string, string) (int64, error) { return 1 << 40, nil }
	return f
}

func TestAnHAGuestOnALocalStorageIsReplicatedSynchronously(t *testing.T) {
	f := newFixture(t)
	_, _, err := f.launch(localHA)
	wantError(t, err, "no node can hold a replica")

	if l := withSecondNode(f).mustLaunch(vm + "network=none node=n1 ha=1"); l.Storage != "nas" {
		t.Errorf("the default is storage %s, want the shared one", l.Storage)
	}
	id := f.mustLaunch(localHA).VMID
	jobs := testutil.Value(f.Member.Replication.Jobs())(t)
	if len(jobs) != 1 || jobs[0].Guest != id || !jobs[0].Synchronous || jobs[0].Target != "n2" ||
		!strings.Contains(f.Get(state.HAResourcesKey), "vm: "+id.String()) {
		t.Errorf("the jobs are %q, and the HA resources %q", f.Get(state.ReplicationCfgKey),
			f.Get(state.HAResourcesKey))
	}
}

func TestLaunchThatCannotEnableHARemovesItsGuestAndJob(t *testing.T) {
	f := withSecondNode(newFixture(t))
	f.Store.OnTxn(func(txn store.Txn) error {
		if slices.ContainsFunc(txn.Then, func(op store.Op) bool { return op.Key == state.HAResourcesKey }) {
			return errors.New("the store is full")
		}
		return nil
	})
	_, _, err := f.launch(localHA)
	wantError(t, err, "the store is full")
	f.Sync()
	if jobs := f.Get(state.ReplicationCfgKey); len(f.Member.Guests.List()) > 0 ||
		!strings.Contains(jobs, "remove_job full") {
		t.Errorf("the guests are %v, and the jobs %q", f.Member.Guests.List(), jobs)
	}
}

func TestAnHAGuestOnALocalStorageNeedsThePrivilegeToReplicate(t *testing.T) {
	f := withSecondNode(newFixture(t))
	var token struct{ Value string }
	f.must("POST /access/users userid=ann@pve", "POST /pools poolid=class", "PUT /pools poolid=class storage=disk",
		"PUT /access/acl users=ann@pve path=/pool/class roles=PVEVMAdmin,PVEDatastoreUser")
	testutil.Must(t, f.request("POST /access/users/ann@pve/token/cli privsep=0", &token))
	f.token = "ann@pve!cli=" + token.Value
	for _, params := range []string{localHA, vm + "network=none ha=1"} {
		_, _, err := f.launch(params)
		wantError(t, err, "(/vms, VM.Replicate); HA needs a replica")
	}
}
