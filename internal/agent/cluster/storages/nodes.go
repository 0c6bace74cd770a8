package storages

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A storage that is not shared has separate volumes on each node. So, unlike ChangeStorage, these methods work while
// guests on other nodes use the storage, and several nodes can call them at the same time.

// JoinStorage adds this node to the node list of a storage that is not shared. It is idempotent.
func (s *Service) JoinStorage(ctx context.Context, name string) error {
	return s.editNodes(ctx, name, func(st pveconf.Storage) []string {
		if st.OnNode(s.Node) {
			return st.Nodes
		}
		return append(slices.Clone(st.Nodes), s.Node)
	})
}

// LeaveStorage removes this node from the node list of a storage that is not shared, and removes a storage that has no
// other node. The caller ensures that this node has no volumes on it. A storage without a node list stays as it is.
func (s *Service) LeaveStorage(ctx context.Context, name string) error {
	last := false
	err := s.editNodes(ctx, name, func(st pveconf.Storage) []string {
		if last = slices.Equal(st.Nodes, []string{s.Node}); last { // an empty list would mean all nodes
			return st.Nodes
		}
		return slices.DeleteFunc(slices.Clone(st.Nodes), func(node string) bool { return node == s.Node })
	})
	if err != nil || !last {
		return err
	}
	return s.RemoveStorage(ctx, name)
}

func (s *Service) editNodes(ctx context.Context, name string, nodes func(pveconf.Storage) []string) error {
	return s.edit(ctx, "update storage "+name, func(all []pveconf.Storage) ([]pveconf.Storage, error) {
		i := slices.IndexFunc(all, func(x pveconf.Storage) bool { return x.ID == name })
		if i < 0 {
			return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
		}
		if all[i].Shared {
			return nil, model.Errorf(model.ErrInvalid, "storage '%s' is shared: use `sauh storage set %s --nodes`",
				name, name)
		}
		list := strings.Join(slices.Sorted(slices.Values(nodes(all[i]))), ",")
		next, err := applyChange(all[i], api.StorageChange{Set: map[string]string{"nodes": list}})
		if err != nil {
			return nil, err
		}
		all = slices.Delete(all, i, i+1)
		if err := checkDistinct(next, all); err != nil {
			return nil, err
		}
		return slices.Insert(all, i, next), nil
	})
}
