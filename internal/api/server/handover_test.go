package server_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func (w *tenantFixture) refused(user, line, reason string) {
	w.t.Helper()
	if r := w.send(user, line); r.Code == http.StatusOK || !strings.Contains(r.Body.String(), reason) {
		w.t.Errorf("%s, %s: got %d %s, want %q", user, line, r.Code, r.Body, reason)
	}
}

func TestAGuestLeavesTheNetworkOfItsFormerPool(t *testing.T) {
	w := newTenants(t)
	const vm, ct = " /nodes/n1/qemu/" + formerVM, " /nodes/n1/lxc/" + containerA
	const toB = "PUT /pools allow-move=1 poolid=" + poolB + " vms="
	isIn := func(guest, network string) {
		t.Helper()
		if config := w.must(access.Root, "GET"+guest+"/config"); !strings.Contains(config, "bridge="+network) {
			t.Errorf("%s is not in %s: %s", guest, network, config)
		}
	}
	w.createOwnVM(formerVM)
	w.must(userA, "POST /nodes/n1/vzdump storage=nas vmid="+formerVM)
	var backups struct{ Data []struct{ VolID string } }
	testutil.Must(t,
		json.Unmarshal([]byte(w.must(userA, "GET /nodes/n1/storage/nas/content content=backup")), &backups))
	restore := "POST /nodes/n1/qemu archive=" + backups.Data[0].VolID
	w.must(access.Root, "POST /pools poolid=plain",
		"PUT"+ct+"/config net0=name=eth0,ip=10.100.1.77/24,bridge="+netA)

	w.refused(access.Root, "POST"+vm+"/clone newid=888000022 pool="+poolB, "clone it without a pool")
	w.refused(access.Root, restore+" vmid=888000022 pool="+poolB, "set net0 in the restore")
	w.refused(access.Root, "PUT /pools allow-move=1 poolid=plain vms="+formerVM, "give the NIC another bridge first")
	w.refused(access.Root, "PUT /pools poolid="+poolB+" vms="+formerVM, "'allow-move' is not set")
	w.refused(access.Root, toB+formerVM+","+containerA, "use ip=dhcp")
	isIn(vm, netA)
	w.must(access.Root, "PUT"+ct+"/config net0=name=eth0,ip=dhcp,bridge="+netA,
		"PUT /pools delete=1 poolid="+poolA+" vms="+containerA)
	w.must(access.Root, toB+formerVM+","+containerA) // the container in two steps, as the CLI and the web UI do it
	isIn(vm, netB)
	isIn(ct, netB)
	w.checkNetworks("the hand-over")
	if f := w.Member.GuestNetworks.Forwards(); len(f) != 1 || f[0].Network != netB {
		t.Errorf("forwards: %v", f)
	}
	w.refused(userB, "POST"+vm+"/snapshot/first/rollback", "ask an administrator to roll back")
	w.refused(access.Root, restore+" force=1 vmid="+formerVM, "set net0 in the restore")
	w.must(userB, restore+" force=1 net0=virtio,bridge="+netB+" vmid="+formerVM)

	w.Put(model.CT.ConfigKey("n1", 888000011), "hostname: b\n[pve:pending]\nnet0: name=eth0,bridge="+netB+"\n")
	w.refused(access.Root, "PUT /pools allow-move=1 poolid="+poolA+" vms="+containerB, "has a pending change")
}

func TestATenantCannotRollBackIntoTheNetworkThatAllPoolsShared(t *testing.T) {
	w := newTenants(t)
	const vm = " /nodes/n1/qemu/" + formerVM
	w.createOwnVM(formerVM)
	w.must(access.Root, "POST /access/users userid=teacher@pve",
		"POST /sauh/pools/setup poolid=class storage=nas users=teacher@pve new-network=whole",
		"PUT"+vm+"/config net0=virtio,bridge=whole", "POST"+vm+"/snapshot snapname=shared",
		"PUT"+vm+"/config net0=virtio,bridge="+netA)
	w.refused(userA, "POST"+vm+"/snapshot/shared/rollback", "ask an administrator to roll back")
	w.must(userA, "POST"+vm+"/snapshot/first/rollback")
}

func TestRestoredGuestSkipsItsPoolIfNICIsInAnotherPoolsNetwork(t *testing.T) {
	for network, want := range map[string]string{netA: poolA, netB: ""} {
		w := newTenants(t)
		const vm = " /nodes/n1/qemu/" + formerVM
		w.createOwnVM(formerVM)
		w.must(access.Root, "PUT"+vm+"/config net0=virtio,bridge="+network,
			"POST /nodes/n1/vzdump storage=nas vmid="+formerVM, "DELETE"+vm)
		var backups struct{ Data []struct{ VolID string } }
		listing := w.must(access.Root, "GET /nodes/n1/storage/nas/content content=backup vmid="+formerVM)
		testutil.Must(t, json.Unmarshal([]byte(listing), &backups))
		w.must(access.Root, "POST /nodes/n1/qemu vmid="+formerVM+" archive="+backups.Data[0].VolID)
		id := testutil.Value(model.ParseVMID(formerVM))(t)
		if got := testutil.Value(w.Backend.Access.AccessDB())(t).PoolOf(id); got != want {
			t.Errorf("with a NIC in %s, the guest is in pool %q, want %q", network, got, want)
		}
	}
}

func TestUnavailableStorageOnlyBlocksIDReuseByTenants(t *testing.T) {
	w := newTenants(t)
	w.createOwnVM(formerVM)
	w.must(userA, "DELETE /nodes/n1/qemu/"+formerVM)
	w.Storage("away", "\tis_mountpoint yes\n")
	create := "POST /nodes/n1/qemu memory=64 pool=" + poolA + " vmid="
	w.refused(userA, create+formerVM, "choose another ID")
	w.must(userA, create+"888000077")
}

func TestATenantRestoresIntoTheirOnlyPool(t *testing.T) {
	w := newTenants(t)
	w.createOwnVM(formerVM)
	w.must(userA, "POST /nodes/n1/vzdump storage=nas vmid="+formerVM, "DELETE /nodes/n1/qemu/"+formerVM)
	var backups struct{ Data []struct{ VolID string } }
	testutil.Must(t,
		json.Unmarshal([]byte(w.must(userA, "GET /nodes/n1/storage/nas/content content=backup")), &backups))
	restore := "sauh backup restore " + backups.Data[0].VolID
	clitest.RunAs(t, w.Backend, userB, "! "+restore+" => ask an administrator")
	clitest.RunAs(t, w.Backend, userA, restore+"\nsauh vm config "+formerVM+"\nsauh vm create 888000077 --pool "+poolA)
}

func TestATenantDoesNotSeeTheNamesOfSnippets(t *testing.T) {
	w := newTenants(t)
	dir := filepath.Join(w.StorageFor("scripts", "snippets"), "snippets")
	testutil.Must(t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, marker), []byte("x"), 0o600)))
	w.must(access.Root, "POST /access/users userid=auditor@pve",
		"PUT /access/acl path=/ roles=PVEAuditor users=auditor@pve",
		"PUT /access/acl path=/storage/scripts roles=PVEDatastoreUser users="+userB)
	for user, want := range map[string]bool{access.Root: true, "auditor@pve": true, userB: false} {
		if list := w.must(user, "GET /nodes/n1/storage/scripts/content"); strings.Contains(list, marker) != want {
			t.Errorf("%s got %s", user, list)
		}
	}
}
