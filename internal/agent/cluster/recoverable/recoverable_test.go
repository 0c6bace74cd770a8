package recoverable_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

const refused = "HA could no longer recover vm:100: "

// fixture is n1 of three nodes with the stopped HA resource vm:100. The storage nas is shared, solo is shared but only
// for n1, and own is local. Only n1 has vmbr1.
type fixture struct {
	*agenttest.Node
	t *testing.T
}

func newFixture(t *testing.T, storage, more string) fixture {
	agenttest.RequireQEMUImg(t)
	f := fixture{agenttest.NewNode(t), t}
	isos := filepath.Join(f.StorageFor("own", "images,iso"), "template/iso")
	testutil.Must(t, os.MkdirAll(isos, 0o700))
	testutil.Must(t, os.WriteFile(filepath.Join(isos, "x.iso"), make([]byte, 2048), 0o600))
	f.Storage("nas", "\tshared 1\n")
	f.Storage("solo", "\tshared 1\n\tnodes n1\n")
	f.Put(model.NodePrefix+"n1", string(state.MustJSON(model.Node{Name: "n1", ID: 1, Votes: 1, Level: ha.Level})))
	for i, name := range []string{"n2", "n3"} {
		f.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{Name: name, ID: i + 2, Level: ha.Level})))
		f.Put(model.LivePrefix+name, `{"boot_id":"b","epoch":1,"left":true}`) // nodes that are offline count, too
		f.Put(model.HABridgesPrefix+name, `{"boot_id":"b","bridges":["vmbr0"]}`)
	}
	f.Put(model.GuestConfigKey("n1", 100), "memory: 64\nvirtio0: "+f.Allocate(storage, 100)+",size=1M\n"+more)
	f.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	return f
}

// newReplicatedFixture has a guest on the storage own, with a replica on n2.
func newReplicatedFixture(t *testing.T, options string) fixture {
	f := newFixture(t, "own", "")
	f.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n"+options)
	f.Put(model.ReplicationPrefix+"100-0", string(state.MustJSON(model.ReplicationState{
		Source: "n1", Target: "n2", Sync: 1, Volumes: []string{"own:100/vm-100-disk-0.raw"},
	})))
	return f
}

func (f fixture) run(table string) {
	f.t.Helper()
	clitest.Run(f.t, f.Member.Backend, table)
	f.Sync()
}

// wantRefusals runs commands that must be refused, and change nothing. Each error must suggest the HA state ignored.
func (f fixture) wantRefusals(rows ...string) {
	f.t.Helper()
	config := func() string {
		return fmt.Sprint(f.Get(model.GuestConfigKey("n1", 100)), f.Get(state.StorageCfgKey), f.Get(state.HARulesKey),
			f.Get(state.ReplicationCfgKey), f.Get(sdn.AppliedKey), f.Volumes("own"))
	}
	before := config()
	for _, row := range rows {
		f.run("! sauh " + strings.Replace(row, " => ", " => "+refused, 1) + ".*`sauh ha set vm:100 --state ignored`")
	}
	if after := config(); after != before {
		f.t.Errorf("refused changes have turned\n%s\ninto\n%s", before, after)
	}
	last, _, _ := strings.Cut(rows[len(rows)-1], " => ")
	f.run("sauh ha set vm:100 --state ignored\nsauh " + last)
}

func TestChangesThatPreventRecoveryFromSharedStorageAreRefused(t *testing.T) {
	f := newFixture(t, "nas", "\n[old]\nsnaptime: 1\nnet0: virtio=02:00:00:00:00:01,bridge=vmbr1\n")
	f.Put(model.GuestConfigKey("n1", 101), "scsi1: "+f.Allocate("own", 101)+"\n")
	f.wantRefusals(
		"vm set 100 --scsi1 own:0.01 => scsi1 is on storage own.*--move-to own",
		"vm set 100 --scsi1 solo:0.01 => n2 cannot use storage solo of scsi1, and n3",
		"vm set 100 --scsi1 /dev/null => scsi1 is the local file",
		"vm set 100 --net0 virtio,bridge=vmbr1 => n2 has no bridge vmbr1",
		"vm disk move 100 virtio0 --storage own => virtio0 is on storage own",
		"vm disk move 100 virtio0 --storage solo => n2 cannot use storage solo",
		"vm disk reassign 101 scsi1 100 => scsi1 is on storage own",
		"vm rollback 100 old => n2 has no bridge vmbr1",
		"storage set nas --nodes n1 => n2 cannot use storage nas.*keep the storage available on node n2",
	)
}

func TestChangesThatPreventReplicaFailoverAreRefused(t *testing.T) {
	newReplicatedFixture(t, "\tschedule daily\n").wantRefusals(
		"vm set 100 --scsi1 own:0.01,replicate=0 => scsi1 .*has replicate=0",
		"vm set 100 --virtio0 own:100/vm-100-disk-0.raw,replicate=0 => virtio0 .*has replicate=0",
		"vm set 100 --scsi1 solo:0.01 => n2 cannot use storage solo of scsi1;",
		"ha rules add node-affinity near --resources vm:100 --nodes n1,n3 --strict => rule near excludes n2; "+
			"add node n2",
		"replication set 100-0 --disable => virtio0 .*no job replicates it.*sauh vm disk move",
		"replication set 100-0 --max-loss 0 => virtio0",
		"replication remove 100-0 => virtio0",
		"replication remove 100-0 --force => virtio0",
	)
	newReplicatedFixture(t,
		"\tmode sync\n").wantRefusals("vm set 100 --scsi1 own:0.01,cache=unsafe => job 100-0 .*cache=unsafe")
}

// newZoneFixture has a guest in the network dmz, which n1 and n2 have on their vmbr0.
func newZoneFixture(t *testing.T) fixture {
	f := newFixture(t, "nas", "")
	for _, name := range []string{"n2", "n3"} {
		f.Put(model.HABridgesPrefix+name, `{"boot_id":"b","bridges":["dmz","vmbr0"]}`)
	}
	f.run(`
sauh api post /cluster/sdn/zones zone=lan type=vlan bridge=vmbr0 nodes=n1,n2
sauh api post /cluster/sdn/vnets vnet=dmz zone=lan tag=20
sauh api put /cluster/sdn`)
	guest := model.GuestConfigKey("n1", 100)
	f.Put(guest, f.Get(guest)+"net0: virtio=02:00:00:00:00:01,bridge=dmz\n")
	return f
}

func TestSDNZoneCannotDropTheLastRecoveryNode(t *testing.T) {
	f := newZoneFixture(t)
	f.run(`
sauh api put /cluster/sdn/zones/lan nodes=n1,n3
sauh api put /cluster/sdn
sauh api put /cluster/sdn/zones/lan nodes=n1`)
	f.wantRefusals("api put /cluster/sdn => n2 would not be in zone lan.*keep the zone on node n3")
}

func TestBridgeCannotBeRemovedFromLastRecoveryNode(t *testing.T) {
	plain := newFixture(t, "nas", "net0: virtio=02:00:00:00:00:01,bridge=vmbr0\n")
	testutil.Must(t, plain.Member.Recoverable.CheckBridges("n2", []string{"vmbr0"}))
	plain.Put(model.HABridgesPrefix+"n3", `{"boot_id":"b","bridges":[]}`)
	for _, f := range []fixture{plain, newZoneFixture(t)} {
		check := f.Member.Recoverable.CheckBridges
		testutil.WantErrorWith(t, check("n2", []string{"vmbr0"}), model.ErrInvalid, "n2 would have no bridge vmbr0")
		testutil.Must(t, check("n2", []string{"vmbr7"}))
		testutil.Must(t, check("n3", []string{"vmbr0"}))
	}
}

func TestFileWritesThatPreventRecoveryAreRefused(t *testing.T) {
	f := newReplicatedFixture(t, "\tschedule daily\n")
	guest := model.GuestConfigKey("n1", 100)
	for key, text := range map[string]string{
		guest:                   f.Get(guest) + "net0: virtio,bridge=vmbr1\n",
		state.ReplicationCfgKey: "",
		state.HARulesKey:        "node-affinity: near\n\tresources vm:100\n\tnodes n1,n3\n\tstrict 1\n",
	} {
		path := strings.TrimPrefix(key, model.ConfigPrefix)
		_, err := f.Member.ConfigFiles.Put(t.Context(), path, []byte(text), configfs.Any)
		testutil.WantErrorWith(t, err, model.ErrInvalid, refused)
	}
	err := f.Member.ConfigFiles.Delete(t.Context(), "replication.cfg", configfs.Any)
	testutil.WantErrorWith(t, err, model.ErrInvalid, refused)

	f = newFixture(t, "nas", "")
	restricted := strings.Replace(f.Get(state.StorageCfgKey), "\tshared 1\n", "\tshared 1\n\tnodes n1\n", 1)
	_, err = f.Member.ConfigFiles.Put(t.Context(), "storage.cfg", []byte(restricted), configfs.Any)
	testutil.WantErrorWith(t, err, model.ErrInvalid, refused)
}

func TestChangesThatDoNotPreventRecoveryAreAccepted(t *testing.T) {
	f := newFixture(t, "nas", "")
	f.run(`
sauh vm set 100 --ide2 own:iso/x.iso,media=cdrom --net0 virtio,bridge=vmbr0 --set ide0=own:cloudinit
sauh vm set 100 --scsi1 nas:0.01
sauh vm set 100 --delete scsi1
sauh vm disk move 100 unused0 --storage solo
sauh storage set solo --disable
sauh storage set nas --nodes n1,n3
sauh ha rules add node-affinity pin --resources vm:100 --nodes n1 --strict`)
}

func TestChangeIsCheckedIndependentlyOfEarlierPendingOnes(t *testing.T) {
	f := newFixture(t, "nas", "\n[PENDING]\nscsi1: own:100/vm-100-disk-7.raw\n")
	f.run("! sauh vm set 100 --set scsi2=own:0.01 => " + refused + "scsi2\nsauh vm set 100 --name web")
}

func TestUnrecoverableGuestAcceptsAnyChange(t *testing.T) {
	newFixture(t, "solo", "").run("sauh vm set 100 --scsi1 own:0.01 --net0 virtio,bridge=vmbr1")
	f := newReplicatedFixture(t, "\tschedule daily\n")
	f.Delete(model.ReplicationPrefix + "100-0")
	f.run("sauh replication set 100-0 --disable")
	f = newReplicatedFixture(t, "\tschedule daily\n")
	f.Put(model.LivePrefix+"n2", string(state.MustJSON(model.Live{Fenced: true})))
	f.run("sauh replication remove 100-0 --force")
}

func TestCommandsSuggestedByRefusalsSucceed(t *testing.T) {
	newReplicatedFixture(t, "\tschedule daily\n").run(`
sauh vm set 100 --scsi1 own:0.01
sauh ha rules add node-affinity near --resources vm:100 --nodes n1,n2,n3 --strict
sauh vm disk move 100 virtio0 --storage nas
sauh vm disk move 100 scsi1 --storage nas
sauh replication remove 100-0 --force`)
	f := newFixture(t, "nas", "")
	f.Put(model.HABridgesPrefix+"n3", `{"boot_id":"b","bridges":["vmbr1"]}`)
	f.run("sauh vm set 100 --net0 virtio,bridge=vmbr1")
	f = newFixture(t, "nas", "")
	f.Member.ReplicaSetup.FreeSpace = func(context.Context, string, string) (int64, error) { return 1 << 40, nil }
	f.run("sauh replication add 100 --move-to own --to n2\nsauh vm set 100 --scsi1 own:0.01")
	f = newReplicatedFixture(t, "\tschedule daily\n")
	testutil.Must(t, f.Run(f.Member.Backend.Guests.Destroy(t.Context(), 100, api.DestroyRequest{Purge: true})))
}
