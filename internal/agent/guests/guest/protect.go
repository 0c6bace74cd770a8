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

// Protector creates guests' cgroups, puts HA-managed guests under the guard and writes fence markers.
type Protector struct {
	ProtectorDeps

	wg sync.WaitGroup // fence markers that a storage has not accepted yet
}

// NewProtector returns a new [Protector]. It starts nothing.
func NewProtector(d ProtectorDeps) *Protector {
	return &Protector{ProtectorDeps: d}
}

// Guards reports whether the guest is under the guard.
func (s *Protector) Guards(id model.VMID) bool { return s.Guard.Guarded()[id.String()] }

// Lease says whether this node's lease is valid, and its epoch.
type Lease interface {
	Valid() (epoch uint64, ok bool)
}

// Term is the node's lease as it was at one moment.
type Term struct {
	Epoch uint64
	Valid bool
}

// pillDeadline bounds the writing of all pills: they only hasten the release of an image's lock, so a storage that
// does not take them must not keep a guest from starting.
const pillDeadline = 2 * time.Second

// CreateCgroup makes the cgroup of a guest: by the guard, if the guest is protected, and by nobody else then.
func (s *Protector) CreateCgroup(ctx context.Context, id model.VMID, disks []pveconf.Disk, set storages.Set, protect bool, at Term) error {
	if protect {
		return s.protectDisks(ctx, id, disks, set, at)
	}
	if err := sys.Cgroup(s.Paths.CgroupOf(id.String())).Create(); err != nil {
		return fmt.Errorf("cgroup of guest %s: %w", id, err)
	}
	return nil
}

// RemoveCgroup undoes prepareGroup.
func (s *Protector) RemoveCgroup(ctx context.Context, id model.VMID, protect bool) {
	if protect {
		s.Processes.Unguard(ctx, id)
	}
	if err := sys.Cgroup(s.Paths.CgroupOf(id.String())).Remove(); err != nil {
		s.Log.Debug("cannot remove cgroup", "vmid", id, "err", err)
	}
}

// Protect puts the cgroup of a guest that may run under the guard, with the storages that its file names and
// those that its process writes to: the file may have changed since the start.
func (s *Protector) Protect(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, at Term) error {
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
	return s.protectDisks(ctx, id, disks, set, at)
}

// protectDisks asks the guard, which refuses without a valid lease and for another epoch than the current one.
func (s *Protector) protectDisks(ctx context.Context, id model.VMID, disks []pveconf.Disk, set storages.Set, at Term) error {
	if !at.Valid {
		return model.Errorf(model.ErrNoQuorum, "guest %s is HA-managed and cannot run on %s until the node renews its lease (see `sauh cluster status`)", id, s.Node)
	}
	g := lease.Group{Name: id.String(), Cgroup: s.Paths.CgroupOf(id.String()), Epoch: at.Epoch, OnDeadline: lease.FreezeGroup}
	disks = state.RequiredDisks(disks, set.All)
	written := set.NamesOf(slices.DeleteFunc(slices.Clone(disks), func(d pveconf.Disk) bool {
		return (d.ReadOnly || d.CDROM) && !d.CloudInit() // the agent writes a cloud-init drive
	}))
	inKernel := false // some late writes do not leave through the guest's own sockets
	for _, name := range set.NamesOf(disks) {
		d, err := set.Driver(name)
		if err != nil {
			return err
		}
		if f := d.Features(); f.LateWrites {
			inKernel = inKernel || !f.UserSpace && slices.Contains(written, name)
			g.OnDeadline, g.BlockNetwork = lease.ResetMachine, !inKernel
		}
		if pill := d.Pill(s.MarkerName(s.Node)); pill != "" {
			g.Pills = append(g.Pills, pill)
		}
	}
	if err := s.Guard.Protect(ctx, g); err != nil {
		return NotReady(fmt.Errorf("register guest %s with the guard: %w", id, err))
	}
	return nil
}

// Acknowledge writes that every QEMU of the guest on this node is under the guard.
func (s *Protector) Acknowledge(ctx context.Context, id model.VMID, protectedRev int64, conf store.KV) (int64, error) {
	key := model.ProtectedPrefix + id.String()
	rev, err := s.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: protectedRev}, {Key: conf.Key, Revision: conf.ModRevision}},
		Then: []store.Op{store.Put(key, state.MustJSON(model.Protected{Node: s.Node}))},
	})
	return rev, state.WriteError("enable HA protection for guest "+id.String(), err)
}

// MarkerName is a node's name in pills: two clusters may share a storage and the names of their nodes. It is
// a hash, because both together may be longer than a name can be.
func (s *Protector) MarkerName(node string) string {
	sum := sha256.Sum256([]byte(s.Cluster + "/" + node))
	return hex.EncodeToString(sum[:16])
}

// WriteMarkers tells the guards of nodes that were fenced, through the guest's
// shared storages, to kill what they froze: it may hold the image's lock.
func (s *Protector) WriteMarkers(ctx context.Context, conf *pveconf.Guest, set storages.Set, pills []ha.Pill) {
	names := set.NamesOf(conf.Disks())
	done := make(chan struct{})
	s.wg.Go(func() {
		defer close(done)
		for _, name := range names {
			for _, p := range pills {
				if err := s.writePill(set, name, p); err != nil {
					s.Log.Warn("cannot write fence marker for a fenced node", "node", p.Node, "storage", name, "err", err)
				}
			}
		}
	})
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(pillDeadline):
		s.Log.Warn("cannot write fence markers to some storages", "storages", names)
	}
}

func (s *Protector) writePill(set storages.Set, storageName string, p ha.Pill) error {
	d, err := set.Driver(storageName)
	if err != nil {
		return err
	}
	path := d.Pill(s.MarkerName(p.Node))
	if path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return sys.WriteFile(path, lease.FormatPill(p.Epoch))
}

// Term is the lease as it is now, for those whose transaction compares the epoch.
func (s *Protector) Term() Term {
	epoch, ok := s.Lease.Valid()
	return Term{epoch, ok}
}

// Wait returns when nothing of the protector runs any more, but does not wait for a storage that hangs.
func (s *Protector) Wait() {
	done := make(chan struct{})
	go func() { s.wg.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(pillDeadline):
	}
}
