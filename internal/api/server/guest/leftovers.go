package guest

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// leftoverTimeout keeps a hung storage on another node from holding up the creation of guests.
const leftoverTimeout = 10 * time.Second

// checkNoLeftovers refuses an ID that still has volumes on any node, if the user may create the guest only through a
// pool, because the user would get those volumes with the guest. An unreadable storage matters only if the ID was used
// before.
func checkNoLeftovers(
	ctx context.Context, guests api.Guests, storages api.Storages, c *rest.Call, id model.VMID,
) error {
	if c.Caller.Has("/vms/"+id.String(), "VM.Allocate") {
		return nil
	}
	list, err := storages.ListStorages(ctx)
	if err != nil {
		return err
	}
	reused := guests.MayHaveExisted(id)
	var checked []string // shared storages, which look the same from other nodes
	for _, st := range list {
		if st.Skipped {
			continue
		}
		volumes, err := storages.Content(ctx, st.Storage)
		if err != nil && reused {
			return model.Errorf(model.ErrForbidden, "cannot check storage '%s' for volumes of a previous guest %s; "+
				"choose another ID, or retry when the storage is available", st.Storage, id)
		} else if err != nil {
			continue
		}
		if slices.ContainsFunc(volumes, func(v storage.Volume) bool { return v.VMID == id }) {
			return model.Errorf(model.ErrForbidden,
				"storage '%s' has volumes of a previous guest %s; choose another ID",
				st.Storage, id)
		}
		if st.Shared {
			checked = append(checked, st.Storage)
		}
	}
	return checkNoRemoteLeftovers(ctx, c, id, checked, reused)
}

// checkNoRemoteLeftovers checks the other nodes. An unresponsive one matters only if the ID was used before.
func checkNoRemoteLeftovers(ctx context.Context, c *rest.Call, id model.VMID, checked []string, reused bool) error {
	nodes, err := c.OtherNodes(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, leftoverTimeout)
	defer cancel()
	refusals := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			found, err := "", model.ErrUnavailable
			if n.Online {
				found, err = findLeftovers(ctx, c, n.Name, id, checked)
			}
			if found != "" {
				refusals[i] = model.Errorf(model.ErrForbidden,
					"storage '%s' on node %s has volumes of a previous guest %s; choose another ID", found, n.Name, id)
			} else if err != nil && reused {
				refusals[i] = model.Errorf(model.ErrForbidden, "cannot check node %s for volumes of a previous guest "+
					"%s; choose another ID, or retry when the node and its storages are available", n.Name, id)
			}
		})
	}
	wg.Wait()
	return cmp.Or(refusals...)
}

// findLeftovers returns a node's storage that has volumes of a guest, or else an error if some could not be checked.
func findLeftovers(ctx context.Context, c *rest.Call, node string, id model.VMID, checked []string) (string, error) {
	var storages []struct{ Storage string }
	path := "/nodes/" + node + "/storage"
	query := url.Values{"content": {storage.Images + "," + storage.RootDir}, "enabled": {"1"}}
	failed := c.ReadAsRoot(ctx, path, query, &storages)
	for _, st := range storages {
		if slices.Contains(checked, st.Storage) {
			continue
		}
		var volumes []struct{}
		err := c.ReadAsRoot(ctx, path+"/"+st.Storage+"/content", url.Values{"vmid": {id.String()}}, &volumes)
		if len(volumes) > 0 {
			return st.Storage, nil
		}
		failed = errors.Join(failed, err)
	}
	return "", failed
}
