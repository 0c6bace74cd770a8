package clustertest_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	shared = clustertest.Shared
	local  = clustertest.Local
	pool   = clustertest.Pool
	// diskGiB keeps the images small, because moves and replicas copy them.
	diskGiB = "0.0001"
	// maxLoss is the data loss that the scheduled replication jobs allow in a failover.
	maxLoss = 25 * time.Second
)

// layout says where a guest's disks are.
type layout string

const (
	onShared    layout = "shared storage"
	onLocal     layout = "local storage"
	synchronous layout = "a synchronous replica"
	scheduled   layout = "a scheduled replica"
)

// guest is a guest of the cluster, which a test changes through the API.
type guest struct {
	c      *clustertest.Cluster
	id     model.VMID
	kind   model.GuestKind
	layout layout
	// replica is the target node of its replication job.
	replica string
	managed bool
	// atRisk is set once an event has happened after which HA may be unable to recover the guest. Any other guest must
	// be recoverable.
	atRisk bool

	rand    *rand.Rand
	history []string
}

func (g *guest) ctx() context.Context { return g.c.T.Context() }

func (g *guest) sid() string { return g.kind.SID(g.id) }

func (g *guest) isVM() bool { return g.kind == model.VM }

func (g *guest) replicated() bool { return g.layout == synchronous || g.layout == scheduled }

func (g *guest) node() *clustertest.Node { n, _ := g.c.Guest(g.id); return n }

func (g *guest) config() *pveconf.Guest { _, conf := g.c.Guest(g.id); return conf }

func (g *guest) has(key string) bool { _, ok := g.config().Get(key); return ok }

func (g *guest) hasLocalDisk() bool {
	return slices.ContainsFunc(g.config().Drives(), func(d pveconf.Disk) bool {
		return !d.CDROM && strings.HasPrefix(d.Volume, local+":")
	})
}

func (g *guest) runsOn() string { return g.c.RunsOn(g.id) }

// storage returns the storage of its root disk.
func (g *guest) storage() string {
	return map[layout]string{onShared: shared, onLocal: local, synchronous: pool, scheduled: pool}[g.layout]
}

func (g *guest) rootKey() string { return g.byKind("virtio0", "rootfs") }

func (g *guest) byKind(vm, container string) string {
	if g.isVM() {
		return vm
	}
	return container
}

// record adds an event to the guest's history, with its error if it was refused.
func (g *guest) record(err error, format string, args ...any) error {
	line := fmt.Sprintf(format, args...)
	if err != nil {
		line += ": REFUSED: " + err.Error()
	}
	g.history = append(g.history, time.Now().Format("15:04:05.000 ")+line)
	g.c.Settle()
	return err
}

// create creates the guest with a root disk.
func (g *guest) create(n *clustertest.Node, memoryMiB int, format storage.Format) {
	memory := fmt.Sprint(memoryMiB)
	var err error
	if g.isVM() {
		err = n.Task(n.API().Guests.Create(g.ctx(), api.CreateGuestRequest{VMID: g.id, Params: map[string]string{
			"memory": memory, "hotplug": "0", "virtio0": g.storage() + ":" + diskGiB + ",format=" + string(format),
		}}))
	} else { // the API would need root to mount the volume
		file := "arch: amd64\nmemory: " + memory + "\nostype: unmanaged\nrootfs: " + g.allocate(n, g.storage(),
			format) + "\n"
		_, err = state.NewGuest{Node: n.Name, ID: g.id, Kind: model.CT, File: []byte(file)}.Commit(g.ctx(), g.c.Store)
	}
	testutil.Must(g.c.T,
		g.record(err, "create on %s with %s MiB and a %s disk on %s", n.Name, memory, format, g.storage()))
}

func (g *guest) allocate(n *clustertest.Node, name string, format storage.Format) string {
	v, err := n.API().Storages.AllocateVolume(g.ctx(), name, storage.Allocation{
		VMID: g.id, Format: format, Size: 128 << 10,
	})
	testutil.Must(g.c.T, err)
	return v.ID
}

func toMap(pairs []string) map[string]string {
	values := map[string]string{}
	for pair := range slices.Chunk(pairs, 2) {
		values[pair[0]] = pair[1]
	}
	return values
}

func (g *guest) set(pairs ...string) error {
	err := g.node().API().Edits.EditGuest(g.ctx(), g.id, api.GuestEdit{Set: toMap(pairs)})
	return g.record(err, "set %s", strings.Join(pairs, " "))
}

func (g *guest) delete(key string) error {
	err := g.node().API().Edits.EditGuest(g.ctx(), g.id, api.GuestEdit{Delete: []string{key}})
	return g.record(err, "delete %s", key)
}

// addDisk adds disk number i on a storage, and returns its key.
func (g *guest) addDisk(i int, name, options string) (string, error) {
	key := fmt.Sprint(g.byKind("virtio", "mp"), i)
	if g.isVM() {
		return key, g.set(key, name+":"+diskGiB+options)
	}
	return key, g.set(key, g.allocate(g.node(), name, storage.Raw)+",mp=/"+key+options)
}

func (g *guest) moveDisk(key, to string, deleteOld bool) error {
	n, r := g.node(), api.MoveDiskRequest{Disk: key, Storage: to, Delete: deleteOld}
	return g.record(n.Task(n.API().Disks.MoveDisk(g.ctx(), g.id, r)), "move %s to %s, delete=%t", key, to, deleteOld)
}

func (g *guest) snapshot(name string) error {
	n := g.node()
	return g.record(n.Task(n.API().Snapshots.CreateSnapshot(g.ctx(), g.id, api.SnapshotRequest{Name: name})),
		"snapshot %s", name)
}

func (g *guest) start() error {
	n := g.node()
	err := n.Task(n.API().Power.Start(g.ctx(), g.id, api.PowerRequest{}))
	if err == nil && !g.c.Await(time.Minute, func() bool { return g.runsOn() != "" }) {
		err = errors.New("it does not run")
	}
	return g.record(err, "start on %s", n.Name)
}

func (g *guest) stop() error {
	n := g.node()
	return g.record(n.Task(n.API().Power.Stop(g.ctx(), g.id, api.PowerRequest{})), "stop")
}

func (g *guest) hibernate(to string) error {
	n := g.node()
	return g.record(n.Task(n.API().Disks.SuspendToDisk(g.ctx(), g.id, to)), "hibernate to %s", to)
}

func (g *guest) migrate(to string) error {
	n, r := g.node(), api.MigrateRequest{Target: to, Online: g.isVM(), Restart: !g.isVM()}
	return g.record(n.Task(n.API().Guests.Migrate(g.ctx(), g.id, r)), "migrate to %s", to)
}

// replicate creates the guest's replication job.
func (g *guest) replicate(to string) error {
	values := map[string]string{"target": to} // synchronous is the default
	if g.layout == scheduled {
		values = map[string]string{"target": to, "schedule": "*/1", "max-loss": fmt.Sprint(maxLoss.Seconds())}
	}
	g.replica = to
	return g.record(g.node().API().Replications.AddReplication(g.ctx(), g.id.String()+"-0", values), "replicate %v",
		values)
}

func (g *guest) enableHA() error {
	err := g.node().API().HA.HAAdd(g.ctx(), api.HAResource{SID: g.sid()})
	g.managed = err == nil
	return g.record(err, "ha add")
}

func (g *guest) failover(to *clustertest.Node, r api.FailoverRequest) error {
	return g.record(to.Task(to.API().Failovers.Failover(g.ctx(), g.id, r)), "fail over to %s with %+v", to.Name, r)
}

// lock sets the configuration lock of a task that the power loss is about to interrupt.
func (g *guest) lock(name string) error {
	n := g.node()
	err := state.GuestEditor{
		Node: n.Name, Store: g.c.Store,
	}.Edit(g.ctx(), g.id, "lock", func(conf *pveconf.Guest) error {
		return conf.Set("lock", name)
	})
	return g.record(err, "a task sets the lock %s", name)
}

// file writes a file of this guest to a directory of a storage, and returns its path.
func (g *guest) file(storage, dir, ending, text string) string {
	path := filepath.Join(g.node().Dir(storage), dir, g.id.String()+ending)
	testutil.Must(g.c.T, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)))
	return path
}

// insertCD gives the guest a drive with a new image, and returns the image's path.
func (g *guest) insertCD(key, storage string) (string, error) {
	path := g.file(storage, "template/iso", key+".iso", strings.Repeat("\x00", 4096))
	return path, g.set(key, storage+":iso/"+filepath.Base(path)+",media=cdrom")
}

func (g *guest) setHookScript(storage string) error {
	syscall.ForkLock.RLock() // Linux refuses to run a file that a new child process has inherited for writing
	path := g.file(storage, "snippets", ".sh", "#!/bin/sh\n")
	syscall.ForkLock.RUnlock()
	testutil.Must(g.c.T, os.Chmod(path, 0o755))
	return g.set("hookscript", storage+":snippets/"+filepath.Base(path))
}

func (g *guest) setUserData(storage string) error {
	path := g.file(storage, "snippets", ".yaml", "#cloud-config\n")
	return g.set("ide1", g.storage()+":cloudinit", "cicustom", "user="+storage+":snippets/"+filepath.Base(path))
}

// otherNode picks an online node that does not own the guest.
func (g *guest) otherNode() *clustertest.Node {
	for online, own := g.c.Online(), g.node(); ; {
		if n := pick(g.rand, online...); n != own {
			return n
		}
	}
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// lastSorted returns the last n distinct lines of a log, whose lines begin with their time.
func lastSorted(log []string, n int) []string {
	log = slices.Compact(slices.Sorted(slices.Values(log)))
	return log[max(0, len(log)-n):]
}

// describe returns all that is known of the guest, for the report of a failure.
func (g *guest) describe() string {
	n, conf := g.c.Guest(g.id)
	indent := func(lines []string) string { return "\n    " + strings.Join(lines, "\n    ") }
	log := g.c.Log("=" + g.id.String())
	log = append(log, g.c.Log(g.sid())...)
	return fmt.Sprintf("history:%s\nconfiguration on %s:%s\nHA status: %s\nstarts: %v\nend of the log:%s",
		indent(g.history), n.Name, indent(strings.Split(strings.TrimSpace(string(conf.Bytes())), "\n")),
		g.c.Get(model.HAStatusPrefix+g.sid()), g.c.Starts(g.id), indent(lastSorted(log, 12)))
}
