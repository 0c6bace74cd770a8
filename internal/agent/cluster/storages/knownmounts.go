package storages

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage/dir"
)

// Each node records the mount point on which it has found a directory storage. If that file system is not mounted
// later, the node refuses the empty directory underneath. A record in the store also protects the nodes that have never
// mounted it.

// mountPrefix, followed by a storage's name, is the key of its mountRecord.
const mountPrefix = "storage-mount/"

// mountRecord says that the directory at Path is on the mount point Mount, and contains the marker file that identifies
// that mount.
type mountRecord struct {
	Path  string `json:"path"`
	Mount string `json:"mount,omitempty"`
	// Local is the mount point on which the first node has found a storage that is not shared.
	Local string `json:"local,omitempty"`
	// Roots are the nodes that have Path on their root file system, as long as no node has found a mount.
	Roots []string `json:"roots,omitempty"`
}

// isDirectory reports whether a storage is a directory that Sauh does not mount itself.
func isDirectory(s pveconf.Storage) bool {
	return s.Type == "dir" || s.Repository.Backend == pveconf.BackendDir
}

// mountFile is the file with this node's record, or "" if it keeps none.
func (l *storageLocal) mountFile(s pveconf.Storage) string {
	if l.seenDir == "" {
		return ""
	}
	return l.seenFile(s) + ".mount"
}

// withMounts adds what this node and the cluster have recorded of a storage's mount.
func (l *storageLocal) withMounts(s pveconf.Storage, cfg dir.Config) dir.Config {
	if own, _ := os.ReadFile(l.mountFile(s)); filepath.IsAbs(string(own)) {
		cfg.KnownMount, cfg.WasMounted = string(own), true
	}
	if l.cache == nil {
		return cfg
	}
	r, _ := storecache.Get[mountRecord](l.cache.Snapshot(), mountPrefix+s.ID) // an invalid record is replaced
	if r.Value.Path != s.Path {
		return cfg
	}
	if !s.Shared {
		cfg.PeerMount = r.Value.Local
		return cfg
	}
	if filepath.IsAbs(r.Value.Mount) { // the node's own record may be of the file system below that mount
		cfg.KnownMount, cfg.WasMounted = r.Value.Mount, cfg.KnownMount == r.Value.Mount
	}
	for _, node := range r.Value.Roots {
		if _, member := l.cache.Snapshot().Get(model.NodePrefix + node); member && node != l.node && s.OnNode(node) {
			cfg.RootPeers = append(cfg.RootPeers, node)
		}
	}
	return cfg
}

// RecordMounts updates the records of this node's directory storages, and deletes those of removed storages from the
// store. It leaves what fails to the next call.
func (s *Service) RecordMounts(ctx context.Context) {
	snap := s.Cache.Snapshot()
	cfg, err := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, st := range cfg.Value { // concurrently, so that one that hangs delays no other
		wg.Go(func() { s.recordMount(ctx, st) })
	}
	for kv := range snap.All(mountPrefix) {
		if st := find(cfg.Value, kv.Key[len(mountPrefix):]); st == nil {
			s.replaceRecord(ctx, kv.ModRevision, store.Delete(kv.Key))
		}
	}
}

// recordMount records the mount of one storage.
func (s *Service) recordMount(ctx context.Context, st pveconf.Storage) {
	if !isDirectory(st) || checkUsable(st, s.Node, &s.local) != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	key := mountPrefix + st.ID
	old, _ := storecache.Get[mountRecord](s.Cache.Snapshot(), key)
	cfg := directoryConfig(st, &s.local, false)
	cfg.Create = dir.Creation{}
	d, err := dir.New(cfg)
	if err != nil {
		return
	}
	if st.Shared && cfg.KnownMount == "" {
		if onRoot, _ := d.MarkRoot(ctx, s.Node); onRoot {
			next := mountRecord{Path: st.Path}
			if old.Value.Path == st.Path {
				next = old.Value
			}
			if !slices.Contains(next.Roots, s.Node) {
				next.Roots = append(slices.Clip(next.Roots), s.Node)
				s.replaceRecord(ctx, old.Revision, store.Put(key, state.MustJSON(next)))
			}
			return
		}
	}
	point, marked, err := d.MarkMount(ctx)
	if err != nil || point == "" {
		return
	}
	if file := s.local.mountFile(st); file != "" {
		if own, _ := os.ReadFile(file); string(own) != point {
			_ = sys.WriteFile(file, []byte(point))
		}
	}
	if !st.Shared && (old.Value.Path != st.Path || old.Value.Local == "") {
		s.replaceRecord(ctx, old.Revision, store.Put(key, state.MustJSON(mountRecord{Path: st.Path, Local: point})))
	}
	if st.Shared && marked && (old.Value.Path != st.Path || old.Value.Mount != point) {
		s.replaceRecord(ctx, old.Revision, store.Put(key, state.MustJSON(mountRecord{Path: st.Path, Mount: point})))
	}
}

// replaceRecord applies op unless another node has changed its key.
func (s *Service) replaceRecord(ctx context.Context, revision int64, op store.Op) {
	if !s.Quorate() {
		return
	}
	txn := store.Txn{If: []store.Cond{{Key: op.Key, Revision: revision}}, Then: []store.Op{op}}
	if _, err := s.Store.Txn(ctx, txn); err == nil {
		_ = state.AwaitCached(ctx, s.Store, s.Cache, op.Key)
	}
}
