package storages

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// TypeRBD is the type of Ceph's block devices in storage.cfg.
const TypeRBD = "rbd"

// UsesNodeKeys reports whether a storage is opened with each node's own key.
func UsesNodeKeys(s pveconf.Storage) bool {
	return s.Type == TypeRBD && s.Monitors == "" && s.User == daemons.NodeUsers
}

// CephUser returns the Ceph user with which a node opens a storage.
func CephUser(s pveconf.Storage, node string) string {
	if UsesNodeKeys(s) {
		return daemons.NodeUser(node)
	}
	return s.User
}

// withoutStorage removes a storage from ha/fence.cfg, because no fence method can be changed while a Ceph method names
// a missing storage. It returns an unparsable file unchanged.
func withoutStorage(file []byte, storage string) []byte {
	f, err := pveconf.ParseSections(file)
	if err != nil {
		return file
	}
	named := false
	var kept []pveconf.Section
	for _, s := range f.Sections {
		m, err := pveconf.FenceFromSection(s)
		if err != nil || !slices.Contains(m.Storages, storage) {
			kept = append(kept, s)
			continue
		}
		named = true
		if rest := slices.DeleteFunc(m.Storages, func(s string) bool { return s == storage }); len(rest) > 0 {
			kept = append(kept, s.With("storages", strings.Join(rest, ",")))
		}
	}
	if !named {
		return file
	}
	f.Sections = kept
	next, err := f.Print()
	if err != nil {
		return file
	}
	return next
}

// fenceNames returns the names of the methods in ha/fence.cfg.
func fenceNames(file []byte) (names []string) {
	f, err := pveconf.ParseSections(file)
	if err != nil {
		return nil
	}
	for _, s := range f.Sections {
		names = append(names, s.ID)
	}
	return names
}

// checkNoFencedNode refuses to remove the last storage of a Ceph fence method while a node is fenced. The node may be
// blocklisted, and only that method would remove it from the blocklist.
func (s *Service) checkNoFencedNode(storage string) error {
	liveness, _ := storecache.List[model.Live](s.Cache.Snapshot(), model.LivePrefix)
	for node, l := range liveness {
		if l.Value.Fenced {
			return model.Errorf(model.ErrBusy, "storage '%s' is the last storage of a Ceph fencing method that may "+
				"have blocklisted node %s; remove it after %s has returned or left the cluster", storage, node, node)
		}
	}
	return nil
}

// IsPool reports whether a storage is the pool of the same name on the cluster's managed Ceph.
func (s *Service) IsPool(name string) bool {
	set, err := s.Cached()
	return err == nil && slices.ContainsFunc(set.All, func(x pveconf.Storage) bool {
		return x.ID == name && x.Type == TypeRBD && x.Monitors == "" && x.Pool == name && x.Namespace == "" &&
			x.User == daemons.NodeUsers
	})
}

// OnRBD returns the names of the RBD storages.
func OnRBD(storages []pveconf.Storage) []string {
	var out []string
	for _, s := range storages {
		if s.Type == TypeRBD {
			out = append(out, s.ID)
		}
	}
	return out
}
