package storages

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Holds reports whether this node has a volume that a guest can use. A replica does not count. It returns an error if
// the storage cannot tell.
func (s Set) Holds(ctx context.Context, volid string) (bool, error) {
	name, _ := state.VolumeStorage(volid)
	d, err := s.Driver(name)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	if r, ok := d.(storage.Replicator); ok {
		if l, err := r.Lineage(ctx, volid); err == nil && l.Replica {
			return false, nil
		}
	}
	if _, err = d.Lookup(ctx, volid); errors.Is(err, storage.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// ExplainMissing adds a remedy to the error of an operation on a guest's local disk, if this node lacks that disk.
func (s Set) ExplainMissing(ctx context.Context, volid string, err error) error {
	id, owned := pveconf.OwnerOf(volid)
	local := s.LocalReason([]pveconf.Disk{{Volume: volid}}) != ""
	if err == nil || !owned || !local || pveconf.IsCloudInit(volid) {
		return err
	}
	if held, unknown := s.Holds(ctx, volid); held || unknown != nil {
		return err
	}
	return fmt.Errorf("%w; if another node has the guest's disks, as after a restore of the cluster, "+
		"move the guest there with `sauh vm failover %s --to NODE`, or `sauh ct failover` for a container", err, id)
}
