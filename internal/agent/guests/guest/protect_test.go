package guest_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestGuardBlocksNetworkInsteadOfResettingOnlyIfQEMUDoesAllStorageIO(t *testing.T) {
	n, guard, _ := agenttest.NewStartNode(t)
	const nfs = "\tserver 192.0.2.1\n\tcontent images,iso\n"
	n.Put(state.StorageCfgKey, agenttest.RBDStorages("ceph")+
		"nfs: direct\n\texport /a\n\tclient qemu\n"+nfs+"\nnfs: mounted\n\texport /b\n\tclient kernel\n"+nfs+"\n")
	n.Storage("a-cephfs", "\tshared 1\n")
	n.Storage("safe", "\tshared 1\n\tlate-writes no\n")
	n.SetEpoch(7)
	set := testutil.Value(n.Member.Storages.Read(t.Context()))(t)
	const onCeph = "virtio0: ceph:vm-100-disk-0\n"
	for _, c := range []struct {
		conf  string
		block bool
	}{
		{onCeph, true},
		{"virtio0: direct:100/vm-100-disk-0.raw\n", true},
		{"virtio0: mounted:100/vm-100-disk-0.raw\n", false},
		{onCeph + "virtio1: safe:100/vm-100-disk-0.raw\n", true},
		{onCeph + "virtio1: mounted:100/vm-100-disk-0.raw\n", false},
		{onCeph + "virtio1: a-cephfs:100/vm-100-disk-0.raw\n", false},
		{onCeph + "ide2: mounted:iso/debian.iso,media=cdrom\n", true},
		{onCeph + "ide2: mounted:100/vm-100-cloudinit.qcow2,media=cdrom\n", false},
	} {
		conf := testutil.Value(pveconf.ParseGuest([]byte(c.conf)))(t)
		testutil.Must(t, n.Member.Protector.Protect(t.Context(), 100, conf, set, n.Member.Protector.Term()))
		calls := guard.Calls("protect")
		// The guard (the node's self-fencing daemon) falls back to OnDeadline if it cannot block the guest's network.
		if g := calls[len(calls)-1].Group; g.OnDeadline != lease.ResetMachine || g.BlockNetwork != c.block {
			t.Errorf("%sgot %+v, want a reset with BlockNetwork %v", c.conf, g, c.block)
		}
	}
}
