package inventory

import (
	"context"
	"maps"
	"slices"
	"sort"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/storage"
)

func storageResources(
	ctx context.Context, members *rest.Members, storages api.Storages, c *rest.Call, st api.ClusterStatus,
) []rest.Object {
	return storageRows(c, withUnreachable(queryStorages(ctx, members, storages, st), st))
}

func queryStorages(
	ctx context.Context, members *rest.Members, storages api.Storages, st api.ClusterStatus,
) map[string][]api.StorageInfo {
	return members.QueryAllWithin(ctx, storagesTimeout, rest.Reachable(st), func(node string) string {
		return "/sauh/nodes/" + node + "/storage"
	}, storages.ListStorages)
}

// withUnreachable adds the configured storages, as inactive, for each node that did not respond. An alert on a storage
// cannot fire if its entry disappears.
func withUnreachable(lists map[string][]api.StorageInfo, st api.ClusterStatus) map[string][]api.StorageInfo {
	all := maps.Clone(lists)
	for _, n := range st.Nodes {
		if _, answered := lists[n.Name]; answered {
			continue
		}
		for _, si := range lists[st.Local] {
			si.Active, si.Witness, si.Capacity = false, n.Witness, storage.Capacity{}
			all[n.Name] = append(all[n.Name], si)
		}
	}
	return all
}

func storageRows(c *rest.Call, lists map[string][]api.StorageInfo) []rest.Object {
	out := []rest.Object{}
	for node, list := range lists {
		for _, si := range render.VisibleStorages(c, list) {
			o := rest.Object{
				"id": "storage/" + node + "/" + si.Storage, "type": "storage", "storage": si.Storage, "node": node,
				"plugintype": si.Type, "content": si.Content, "shared": rest.Bit(si.Shared),
				"disk": si.Used, "maxdisk": si.Total, "status": "available",
				"avail": si.Available, // a Sauh extension: reserved blocks are neither used nor available
			}
			if !si.Active {
				o["status"] = "unknown"
			}
			out = append(out, o)
		}
	}
	sort.Slice(out, func(i, j int) bool { return out[i]["id"].(string) < out[j]["id"].(string) })
	return out
}

// usedStorages omits the storages that are not enabled on the reporting node. Pool members keep them, because clients
// compare a pool with what they added to it.
func usedStorages(lists map[string][]api.StorageInfo) map[string][]api.StorageInfo {
	used := make(map[string][]api.StorageInfo, len(lists))
	for node, list := range lists {
		used[node] = slices.DeleteFunc(slices.Clone(list), func(si api.StorageInfo) bool {
			return !render.StorageEnabledOn(si, node)
		})
	}
	return used
}

// storagesTimeout bounds the query for a node's storages. It exceeds the 2.3 s that a node needs to report an
// unresponsive storage.
const storagesTimeout = 3 * time.Second
