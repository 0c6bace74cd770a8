package agent

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

// protectorDeps are the dependencies of [protector].
type protectorDeps struct {
	node    string
	cluster string // UUID
	paths   Paths
	log     *slog.Logger
	st      store.Store
	lease   leaseholder
	guard   groupGuard
	procs   *procs
}

// protector creates guests' cgroups, puts HA-managed guests under the guard and writes fence markers.
type protector struct {
	protectorDeps

	wg sync.WaitGroup // fence markers that a storage has not accepted yet
}

// newProtector returns a new [protector]. It starts nothing.
func newProtector(d protectorDeps) *protector {
	return &protector{protectorDeps: d}
}

// guards reports whether the guest is under the guard.
func (s *protector) guards(id model.VMID) bool { return s.guard.Guarded()[id.String()] }

// leaseholder says whether this node's lease is valid, and its epoch.
type leaseholder interface {
	Valid() (epoch uint64, ok bool)
}

// term is the node's lease as it was at one moment.
type term struct {
	epoch uint64
	valid bool
}

// pillDeadline bounds the writing of all pills: they only hasten the release of an image's lock, so a storage that
// does not take them must not keep a guest from starting.
const pillDeadline = 2 * time.Second

// prepareGroup makes the cgroup of a guest: by the guard, if the guest is protected, and by nobody else then.
func (s *protector) prepareGroup(ctx context.Context, id model.VMID, disks []pveconf.Disk, set storageSet, protect bool, at term) error {
	if protect {
		return s.protectDisks(ctx, id, disks, set, at)
	}
	if err := sys.Cgroup(s.paths.cgroupOf(id.String())).Create(); err != nil {
		return fmt.Errorf("cgroup of guest %s: %w", id, err)
	}
	return nil
}

// dropGroup undoes prepareGroup.
func (s *protector) dropGroup(ctx context.Context, id model.VMID, protect bool) {
	if protect {
		s.procs.unguard(ctx, id)
	}
	if err := sys.Cgroup(s.paths.cgroupOf(id.String())).Remove(); err != nil {
		s.log.Debug("cgroup not removed", "vmid", id, "err", err)
	}
}

// protect puts the cgroup of a guest that may run under the guard, with the storages that its file names and
// those that its process writes to: the file may have changed since the start.
func (s *protector) protect(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storageSet, at term) error {
	disks := conf.Disks()
	if p := s.procs.get(id); p != nil {
		info := p.Info()
		for _, d := range info.Disks {
			disks = append(disks, pveconf.Disk{Key: d.Key, Volume: d.Volume})
		}
		if info.MovingTo != nil {
			disks = append(disks, *info.MovingTo)
		}
	}
	return s.protectDisks(ctx, id, disks, set, at)
}

// protectDisks asks the guard, which refuses without a valid lease and for another epoch than the current one.
func (s *protector) protectDisks(ctx context.Context, id model.VMID, disks []pveconf.Disk, set storageSet, at term) error {
	if !at.valid {
		return model.Errorf(model.ErrNoQuorum, "guest %s is protected and %s holds no valid lease: it may not run here until the node can renew it (see `sauh cluster status`)", id, s.node)
	}
	g := lease.Group{Name: id.String(), Cgroup: s.paths.cgroupOf(id.String()), Epoch: at.epoch, OnDeadline: lease.FreezeGroup}
	for _, name := range set.of(needed(disks, set.all)) {
		d, err := set.driver(name)
		if err != nil {
			return err
		}
		if d.Features().LateWrites {
			g.OnDeadline = lease.ResetMachine
		}
		if pill := d.Pill(s.pillName(s.node)); pill != "" {
			g.Pills = append(g.Pills, pill)
		}
	}
	if err := s.guard.Protect(ctx, g); err != nil {
		return unready(fmt.Errorf("put guest %s under the guard: %w", id, err))
	}
	return nil
}

// acknowledge writes that every QEMU of the guest on this node is under the guard.
func (s *protector) acknowledge(ctx context.Context, id model.VMID, protectedRev int64, conf store.KV) (int64, error) {
	key := model.ProtectedPrefix + id.String()
	rev, err := s.st.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: protectedRev}, {Key: conf.Key, Revision: conf.ModRevision}},
		Then: []store.Op{store.Put(key, mustJSON(model.Protected{Node: s.node}))},
	})
	return rev, writeError("protect guest "+id.String(), err)
}

// pillName is a node's name in pills: two clusters may share a storage and the names of their nodes. It is
// a hash, because both together may be longer than a name can be.
func (s *protector) pillName(node string) string {
	sum := sha256.Sum256([]byte(s.cluster + "/" + node))
	return hex.EncodeToString(sum[:16])
}

// writePills tells the guards of nodes that were fenced, through the guest's
// shared storages, to kill what they froze: it may hold the image's lock.
func (s *protector) writePills(ctx context.Context, conf *pveconf.Guest, set storageSet, pills []ha.Pill) {
	names := set.of(conf.Disks())
	done := make(chan struct{})
	s.wg.Go(func() {
		defer close(done)
		for _, name := range names {
			for _, p := range pills {
				if err := s.writePill(set, name, p); err != nil {
					s.log.Warn("a fenced node is not told through the storage", "node", p.Node, "storage", name, "err", err)
				}
			}
		}
	})
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(pillDeadline):
		s.log.Warn("a storage does not take the pills for fenced nodes", "storages", names)
	}
}

func (s *protector) writePill(set storageSet, storageName string, p ha.Pill) error {
	d, err := set.driver(storageName)
	if err != nil {
		return err
	}
	path := d.Pill(s.pillName(p.Node))
	if path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return sys.WriteFile(path, lease.FormatPill(p.Epoch))
}

// term is the lease as it is now, for those whose transaction compares the epoch.
func (s *protector) term() term {
	epoch, ok := s.lease.Valid()
	return term{epoch, ok}
}

// wait returns when nothing of the protector runs any more, but does not wait for a storage that hangs.
func (s *protector) wait() {
	done := make(chan struct{})
	go func() { s.wg.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(pillDeadline):
	}
}
