package quotas_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// eighth is the size of a new disk of 128 MiB.
const eighth = "nas:0.125"

// node has the storage nas and the pools class, class/ada and free.
type node struct {
	*agenttest.Node
	t *testing.T
}

func newNode(t *testing.T, limits ...string) node {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	n := node{agenttest.NewNode(t), t}
	n.Storage("nas", "")
	n.Put(model.ConfigPrefix+"user.cfg", "user:ada@pve:1:\npool:class::::\npool:class/ada::::\npool:free::::\n")
	n.limit(limits...)
	return n
}

// limit sets the limits of class.
func (n node) limit(limits ...string) {
	n.Put(model.ConfigPrefix+access.PoolsFile, "pool: class\n\t"+strings.Join(limits, "\n\t")+"\n")
}

func request(id model.VMID, pool string, pairs ...string) api.CreateGuestRequest {
	r := api.CreateGuestRequest{VMID: id, Pool: pool, Params: map[string]string{"memory": "64"}}
	for i := 0; i < len(pairs); i += 2 {
		r.Params[pairs[i]] = pairs[i+1]
	}
	return r
}

func (n node) run(upid string, err error) error {
	defer n.Sync()
	return n.Run(upid, err)
}

func (n node) create(id model.VMID, pool string, pairs ...string) error {
	return n.run(n.Member.Backend.Guests.Create(n.t.Context(), request(id, pool, pairs...)))
}

func (n node) usage() quota.Usage {
	n.Sync()
	return n.Member.Quotas.PoolUsage([]string{"class"})["class"]
}

// state returns everything that a refused request must leave unchanged.
func (n node) state() map[string]string {
	out := map[string]string{}
	for key, value := range n.Dump().Keys {
		if strings.HasPrefix(key, model.ConfigPrefix) || strings.HasPrefix(key, "quota/claim/") {
			out[key] = value
		}
	}
	volumes, err := n.Member.Storages.Content(n.t.Context(), "nas")
	testutil.Must(n.t, err)
	for _, v := range volumes {
		out[v.ID] = fmt.Sprint(v.Size)
	}
	return out
}

func (n node) wantRefusal(what, want string, f func() error) {
	n.t.Helper()
	before := n.state()
	if err := f(); !errors.Is(err, model.ErrForbidden) || !strings.Contains(err.Error(), want) {
		n.t.Errorf("%s: got %v, want a refusal with %q", what, err, want)
	}
	if diff := cmp.Diff(before, n.state()); diff != "" {
		n.t.Errorf("%s has left changes (-before +after):\n%s", what, diff)
	}
}

func (n node) join(id model.VMID, pool string) error {
	return n.Member.Backend.Access.UpdateAccessDB(n.t.Context(), func(b *access.Database) error {
		return b.AddToPool(pool, []model.VMID{id}, nil, true)
	})
}

func (n node) write(file, text string) error {
	_, err := n.Member.ConfigFiles.Put(n.t.Context(), file, []byte(text), configfs.Any)
	return err
}

func TestPoolAtQuotaRejectsAllGrowthWithoutLeftovers(t *testing.T) {
	n := newNode(t, "guests 3", "cores 3", "memory 256", "disk 200M")
	ctx, disks := t.Context(), n.Member.Disks
	testutil.Must(t, n.create(100, "class/ada", "scsi0", eighth+",format=raw", "cores", "2"))
	testutil.Must(t, n.create(200, "free", "scsi0", eighth+",format=raw"))
	unattached, err := n.Member.Storages.AllocateVolume(ctx, "nas", storage.Allocation{
		VMID: 100, Size: 128 * units.MiB,
	})
	testutil.Must(t, err)
	image := "nas:0,import-from=nas:200/vm-200-disk-0.raw"
	const disk, cores = "disk: 128.0 MiB of 200.0 MiB in use, 128.0 MiB more",
		"pool 'class' exceeded: cores: 2 of 3 in use"
	file := model.GuestConfigPath("n1", 100)

	n.wantRefusal("create", cores, func() error { return n.create(101, "class", "sockets", "2") })
	n.wantRefusal("create with a disk", disk, func() error { return n.create(101, "class", "scsi0", eighth) })
	n.wantRefusal("create from an image", disk, func() error { return n.create(101, "class", "scsi0", image) })
	n.wantRefusal("more memory", "memory: 64.0 MiB of 256.0 MiB", func() error {
		return n.Set("", "", "memory", "257")
	})
	n.wantRefusal("default memory", "memory", func() error { return n.Set("", "memory") })
	n.wantRefusal("new disk", disk, func() error { return n.Set("", "", "scsi1", eighth) })
	n.wantRefusal("replaced disk", disk, func() error { return n.Set("", "", "scsi0", eighth) })
	n.wantRefusal("existing volume", disk, func() error { return n.Set("", "", "scsi1", unattached.ID+",size=1M") })
	n.wantRefusal("existing volume as unused", disk, func() error { return n.Set("", "", "unused0", unattached.ID) })
	n.wantRefusal("resize", disk, func() error {
		return n.run(disks.ResizeDisk(ctx, 100, api.ResizeDiskRequest{Disk: "scsi0", Size: "+128M"}))
	})
	n.wantRefusal("clone", disk, func() error {
		return n.run(disks.Clone(ctx, 200, api.CloneRequest{NewID: 101, Pool: "class"}))
	})
	n.wantRefusal("move that keeps the source", disk, func() error {
		return n.run(disks.MoveDisk(ctx, 100, api.MoveDiskRequest{Disk: "scsi0", Format: "qcow2"}))
	})
	n.wantRefusal("reassign", disk, func() error {
		r := api.ReassignDiskRequest{Disk: "scsi0", Target: 100, TargetDisk: "unused0"}
		return n.run(disks.ReassignDisk(ctx, 200, r))
	})
	n.wantRefusal("pool move", disk, func() error { return n.join(200, "class/ada") })
	n.wantRefusal("user.cfg", disk, func() error { return n.write("user.cfg", "pool:class::100,200::\n") })
	n.wantRefusal("guest file", cores, func() error {
		return n.write(file, strings.Replace(n.Get(model.ConfigPrefix+file), "cores: 2", "cores: 4", 1))
	})
	testutil.Must(t, n.join(102, "class"))
	n.wantRefusal("new guest file", cores, func() error {
		return n.write(model.GuestConfigPath("n1", 102), "cores: 2\n")
	})
	n.wantRefusal("import", cores, func() error {
		return n.Member.Importer.ImportGuest(ctx, 102, []byte("cores: 2\n"))
	})
	n.wantRefusal("create outside the pool", "(/vms/101, VM.Allocate)", func() error {
		return n.run(n.Member.Backend.Guests.Create(api.WithUser(ctx, "ada@pve"), request(101, "")))
	})
	n.AddRunning(100)
	n.wantRefusal("pending change", cores, func() error { return n.Set("", "", "cores", "4") })
}

func TestADiskCountsUntilItIsDeleted(t *testing.T) {
	n := newNode(t, "disk 128M")
	testutil.Must(t, n.create(100, "class", "scsi0", eighth+",format=raw", "tpmstate0", "nas:1"))
	const volume = "nas:100/vm-100-disk-0.raw"
	for _, step := range [][]string{
		{"", "scsi0", volume + ",size=1M"}, {"scsi0"}, {"", "ide0", volume + ",media=cdrom"}, {"ide0"},
	} {
		testutil.Must(t, n.Set("", step[0], step[1:]...))
		for _, when := range []string{"before", "after"} {
			if got := n.usage().Disk; got != 128*units.MiB {
				t.Errorf("%q, %s the sweep: %d bytes are in use", step, when, got)
			}
			testutil.Must(t, n.Member.Quotas.Sweep(t.Context()))
		}
	}
	testutil.Must(t, n.Set("", "unused0"))
	testutil.Must(t, n.Set("", "", "scsi0", eighth))
}

func TestRollbackNeedsQuotaForTheSnapshotsSettings(t *testing.T) {
	n := newNode(t, "cores 4")
	ctx := t.Context()
	testutil.Must(t, n.create(100, "class", "scsi0", eighth+",format=qcow2", "cores", "4"))
	testutil.Must(t, n.run(n.Member.Disks.CreateSnapshot(ctx, 100, api.SnapshotRequest{Name: "big"})))
	testutil.Must(t, n.Set("", "", "cores", "1"))
	testutil.Must(t, n.create(101, "class"))
	rollBack := func() error { return n.run(n.Member.Disks.Rollback(ctx, 100, "big", false)) }
	n.wantRefusal("rollback", "cores: 2 of 4 in use, 3 more", rollBack)
	testutil.Must(t, n.DestroyGuest(101))
	testutil.Must(t, rollBack())
}

func TestSavedMemoryNeedsDiskSpace(t *testing.T) {
	n := newNode(t, "disk 256M")
	testutil.Must(t, n.create(100, "class", "scsi0", eighth+",format=qcow2"))
	n.FakeVM(true)
	n.wantRefusal("hibernation", "disk: 128.0 MiB of 256.0 MiB in use, 500.0 MiB more", func() error {
		return n.run(n.Member.Disks.SuspendToDisk(t.Context(), 100, ""))
	})
}

func TestPoolOverItsLimitsAllowsChangesThatAddNoUsage(t *testing.T) {
	n := newNode(t, "guests 2")
	ctx, disks := t.Context(), n.Member.Disks
	testutil.Must(t, n.create(100, "class", "scsi0", eighth+",format=raw", "cores", "4"))
	testutil.Must(t, n.create(101, "class"))
	n.limit("guests 0", "cores 0", "memory 0", "disk 0")

	testutil.Must(t, n.Set("", "", "cores", "2", "name", "smaller"))
	testutil.Must(t, n.run(disks.MoveDisk(ctx, 100, api.MoveDiskRequest{Disk: "scsi0", Format: "qcow2", Delete: true})))
	testutil.Must(t, n.run(disks.ReassignDisk(ctx, 100, api.ReassignDiskRequest{Disk: "scsi0", Target: 101})))
	testutil.Must(t, n.join(101, "class/ada"))
	testutil.Must(t, n.Set("", "", "lock", "backup"))
	testutil.Must(t, n.Member.DiskOps.Unlock(ctx, 100, t.Logf))
	testutil.Must(t, n.DestroyGuest(100))
	want := quota.Usage{Guests: 1, Cores: 1, Memory: 64 * units.MiB, Disk: 128 * units.MiB}
	if diff := cmp.Diff(want, n.usage()); diff != "" {
		t.Errorf("usage (-want +got):\n%s", diff)
	}
	testutil.Must(t, n.join(101, "free"))
}

func TestAContainerNeedsACoresLimit(t *testing.T) {
	n := newNode(t, "cores 4")
	const rootfs = "rootfs: nas:100/vm-100-disk-0.raw,size=8M\n"
	n.Put(model.CT.ConfigKey("n1", 100), "cores: 1\n"+rootfs)
	n.Put(model.CT.ConfigKey("n1", 101), rootfs)
	testutil.Must(t, n.join(100, "class"))
	n.wantRefusal("removing the limit", "set cores", func() error { return n.Set("", "cores") })
	n.wantRefusal("joining without one", "set cores", func() error { return n.join(101, "class") })

	n.Put(model.CT.ConfigKey("n1", 100), rootfs)
	n.limit("cores 0")
	testutil.Must(t, n.Set("", "", "cores", "2")) // fewer than all
}

func TestQuotaReservationsAreDroppedAfterAgentRestart(t *testing.T) {
	n := newNode(t, "guests 1")
	m := n.Member
	_, err := m.Quotas.Reserve(t.Context(), quota.Change{ID: 100, Pool: "class", Config: pveconf.NewGuest(model.VM)})
	testutil.Must(t, err)
	n.Sync()
	testutil.Must(t, m.Quotas.Sweep(t.Context()))
	n.wantRefusal("create during another one", "guests: 1 of 1", func() error { return n.create(101, "class") })
	testutil.Must(t, quotas.New(m.Quotas.Deps).Sweep(t.Context()))
	testutil.Must(t, n.create(101, "class"))
}

// member starts another agent on the node's store.
func (n node) member(name string, beforeTxn func(store.Txn) error) (*agent.Agent, *agent.Member) {
	n.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{Name: name})))
	a, st := agenttest.NewAgentAt(n.t), agenttest.NewStore(n.Cluster)
	st.OnTxn(beforeTxn)
	m := agent.NewMember(agent.Identity{Name: name, Cluster: n.Member.Cluster}, a.Log)
	m.Wire(a, st, a.Opts.Lease)
	m.Routines.Go(func() { m.Cache.Run(m.Ctx) })
	<-m.Cache.Loaded()
	n.t.Cleanup(func() { a.Tasks.Stop(context.Canceled); m.Close() })
	return a, m
}

func TestConcurrentCreationOnThreeNodesStaysWithinTheLimit(t *testing.T) {
	n := newNode(t, "guests 2", "disk 1")
	// No agent writes its quota reservation before all three have found the pool empty.
	var arrived, done sync.WaitGroup
	arrived.Add(3)
	results := make([]error, 3)
	for i := range results {
		rendezvous := sync.OnceFunc(func() { arrived.Done(); arrived.Wait() })
		a, m := n.member(fmt.Sprint("n", i+2), func(store.Txn) error { rendezvous(); return nil })
		done.Go(func() {
			upid, err := m.Backend.Guests.Create(t.Context(), request(model.VMID(100+i), "class/ada", "scsi0", eighth))
			if results[i] = err; err == nil {
				results[i] = a.Tasks.Wait(t.Context(), upid)
			}
		})
	}
	done.Wait()
	if err := errors.Join(results...); err == nil || !strings.Contains(err.Error(), "guests: 2 of 2") {
		t.Errorf("got %v, want a refusal", results)
	}
	if got := n.usage(); got.Guests != 2 || len(n.Volumes("nas")) != 2 {
		t.Errorf("got %+v with the volumes %v, want two guests", got, n.Volumes("nas"))
	}
}
