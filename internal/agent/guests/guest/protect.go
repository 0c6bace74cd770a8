package guest

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// ProtectorDeps are the dependencies of [Protector].
type ProtectorDeps struct {
	Node      string
	Cluster   string // UUID
	Paths     nodeconfig.Paths
	Log       *slog.Logger
	Store     store.Store
	Lease     Lease
	Guard     Guard
	Processes *Table
}

// Protector creates guests' cgroups, and protects HA-managed guests: it registers them with the guard, the node's
// self-fencing daemon, which freezes or kills them when the node's lease expires. It also writes fence markers: records
// on shared storage that tell a node to fence itself, like SBD's poison pill.
type Protector struct {
	ProtectorDeps

	wg sync.WaitGroup // fence marker writes in progress
}

// NewProtector returns a new [Protector].
func NewProtector(d ProtectorDeps) *Protector {
	return &Protector{ProtectorDeps: d}
}

// Guards reports whether the guest is registered with the guard and is not being killed.
func (s *Protector) Guards(id model.VMID) bool { return s.Guard.Guarded()[id.String()] }

// Lease reports the epoch of this node's lease, and whether the lease is valid. The epoch is a counter that rises each
// time the node is fenced.
type Lease interface {
	Valid() (epoch uint64, ok bool)
}

// Term is the state of the node's lease at one instant. It is unrelated to a Raft term.
type Term struct {
	Epoch uint64
	Valid bool
}

// markerTimeout bounds the wait for all fence markers. They only speed up the release of image locks, so an
// unresponsive storage must not keep a guest from starting.
const markerTimeout = 2 * time.Second

// CreateCgroup creates a guest's cgroup. If protect is set, only the guard may create it, and does so while registering
// the guest under term's epoch.
func (s *Protector) CreateCgroup(
	ctx context.Context, id model.VMID, disks []pveconf.Disk, set storages.Set, protect bool, term Term,
) error {
	if protect {
		return s.protectDisks(ctx, id, disks, set, term)
	}
	if err := sys.Cgroup(s.Paths.CgroupOf(id.String())).Create(); err != nil {
		return fmt.Errorf("cgroup of guest %s: %w", id, err)
	}
	return nil
}

// RemoveCgroup undoes CreateCgroup.
func (s *Protector) RemoveCgroup(ctx context.Context, id model.VMID, protect bool) {
	if protect {
		s.Processes.Unguard(ctx, id)
	}
	if err := sys.Cgroup(s.Paths.CgroupOf(id.String())).Remove(); err != nil {
		s.Log.Debug("cannot remove cgroup", "vmid", id, "err", err)
	}
}

// Protect registers the cgroup of a possibly running guest with the guard. It covers the storages in the configuration
// and those that the process has open, because the configuration may have changed since the start.
func (s *Protector) Protect(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, term Term,
) error {
	disks := conf.Disks()
	if p := s.Processes.Get(id); p != nil {
		info := p.Info()
		for _, d := range info.Disks {
			disks = append(disks, pveconf.Disk{Key: d.Key, Volume: d.Volume, ReadOnly: d.ReadOnly})
		}
		if info.MovingTo != nil {
			disks = append(disks, *info.MovingTo)
		}
	}
	return s.protectDisks(ctx, id, disks, set, term)
}

// AsyncWriter is implemented by instances whose writes can stay in flight when they freeze or exit.
type AsyncWriter interface {
	// Unfenceable returns why fencing could not stop the instance's writes to storages with these features, or "".
	Unfenceable(features func(volid string) storage.Features) string
}

// Unfenceable returns why fencing could not stop the process's writes to the storages as they are configured now, or ""
// if it could. Such a process must not get a protection record.
func (p *Process) Unfenceable(all []pveconf.Storage) string {
	w, ok := p.Instance.(AsyncWriter)
	if !ok {
		return ""
	}
	return w.Unfenceable(func(volid string) storage.Features {
		name, _ := state.VolumeStorage(volid)
		for _, st := range all {
			if st.ID == name {
				return storage.Features{Shared: st.Shared, LateWrites: st.LateWrites}
			}
		}
		return storage.Features{}
	})
}

// protectDisks registers a guest with the guard, with its storages' fence markers and their policy for late writes
// (writes that can still reach a storage after the guest was frozen). The guard refuses unless the lease is valid and
// its epoch is that of term.
func (s *Protector) protectDisks(
	ctx context.Context, id model.VMID, disks []pveconf.Disk, set storages.Set, term Term,
) error {
	if !term.Valid {
		return model.Errorf(model.ErrNoQuorum,
			"guest %s is HA-managed and cannot run on %s until the node renews its lease (see `sauh cluster status`)",
			id, s.Node)
	}
	g := lease.Group{
		Name: id.String(), Cgroup: s.Paths.CgroupOf(id.String()), Epoch: term.Epoch, OnDeadline: lease.FreezeGroup,
	}
	disks = state.RequiredDisks(disks, set.All)
	written := set.NamesOf(slices.DeleteFunc(slices.Clone(disks), func(d pveconf.Disk) bool {
		return (d.ReadOnly || d.CDROM) && !d.CloudInit() // the agent writes a cloud-init drive
	}))
	// some late writes come from a kernel client, so blocking the guest's sockets is not enough
	kernelLateWrites := false
	for _, name := range set.NamesOf(disks) {
		d, err := set.Driver(name)
		if err != nil {
			return err
		}
		if f := d.Features(); f.LateWrites {
			kernelLateWrites = kernelLateWrites || !f.UserSpace && slices.Contains(written, name)
			g.OnDeadline, g.BlockNetwork = lease.ResetMachine, !kernelLateWrites
		}
		if marker := d.FenceMarkerPath(s.MarkerName(s.Node)); marker != "" {
			g.FenceMarkers = append(g.FenceMarkers, marker)
		}
	}
	if err := s.Guard.Protect(ctx, g); err != nil {
		return NotReady(fmt.Errorf("register guest %s with the guard: %w", id, err))
	}
	return nil
}

// Acknowledge writes the protection record to the store. It states that every process of the guest on this node is
// registered with the guard. It fails if that record or the configuration has changed since the given revisions.
func (s *Protector) Acknowledge(ctx context.Context, id model.VMID, protectedRev int64, conf store.KV) (int64, error) {
	key := model.ProtectedPrefix + id.String()
	rev, err := s.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: protectedRev}, {Key: conf.Key, Revision: conf.ModRevision}},
		Then: []store.Op{store.Put(key, state.MustJSON(model.Protected{Node: s.Node}))},
	})
	return rev, state.WriteError("enable HA protection for guest "+id.String(), err)
}

// MarkerName returns the name of a node's fence marker. It includes the cluster, because two clusters may share a
// storage and node names, and is hashed to keep it short enough for a file name.
func (s *Protector) MarkerName(node string) string {
	sum := sha256.Sum256([]byte(s.Cluster + "/" + node))
	return hex.EncodeToString(sum[:16])
}

// WriteMarkers writes fence markers to the guest's shared storages. They tell the guards of fenced nodes to kill their
// frozen guests, which may hold image locks. It waits for at most markerTimeout, and only logs failures.
func (s *Protector) WriteMarkers(ctx context.Context, conf *pveconf.Guest, set storages.Set, markers []ha.FenceMarker) {
	names := set.NamesOf(conf.Disks())
	done := make(chan struct{})
	s.wg.Go(func() {
		defer close(done)
		for _, name := range names {
			for _, p := range markers {
				if err := s.writeMarker(set, name, p); err != nil {
					s.Log.Warn("cannot write fence marker for a fenced node", "node", p.Node, "storage", name, "err",
						err)
				}
			}
		}
	})
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(markerTimeout):
		s.Log.Warn("cannot write fence markers to some storages", "storages", names)
	}
}

func (s *Protector) writeMarker(set storages.Set, storageName string, p ha.FenceMarker) error {
	d, err := set.Driver(storageName)
	if err != nil {
		return err
	}
	path := d.FenceMarkerPath(s.MarkerName(p.Node))
	if path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return sys.WriteFile(path, lease.FormatFenceMarker(p.Epoch))
}

// Term returns the current state of the lease. Read it before the records that a start relies on, or compare its epoch
// in a transaction.
func (s *Protector) Term() Term {
	epoch, ok := s.Lease.Valid()
	return Term{epoch, ok}
}

// Wait waits for pending fence marker writes, but for at most markerTimeout, since a storage may hang.
func (s *Protector) Wait() {
	done := make(chan struct{})
	go func() { s.wg.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(markerTimeout):
	}
}
