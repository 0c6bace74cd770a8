package storages

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// The cleanup of an interrupted task can run much later, when a user may have created another volume under one of its
// names. The functions in this file keep the cleanup from deleting such a volume.

// Identity returns a value that distinguishes a volume from a later one with the same name; see storage.Identifier. It
// is "" if the storage cannot provide one.
func (s *Service) Identity(ctx context.Context, volid string) (string, error) {
	name, _ := state.VolumeStorage(volid)
	drv, err := s.Driver(name)
	identifier, ok := drv.(storage.Identifier)
	if err != nil || !ok {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	return identifier.Identity(ctx, volid)
}

// IsReplaced reports whether a volume exists and may not be the one with the recorded identity. A volume without an
// identity counts as replaced. A missing one does not, so that its driver can complete an interrupted deletion.
func (s *Service) IsReplaced(ctx context.Context, volid, recorded string) (bool, error) {
	identity, err := s.Identity(ctx, volid)
	if errors.Is(err, storage.ErrNotFound) {
		return false, nil
	}
	return err == nil && (identity == "" || identity != recorded), err
}

// writeSlack covers the interval at which a task records that it is active, delayed writeback, and the clock of a file
// server.
const writeSlack = time.Minute

// unattendedLimit is how long a volume without a modification time counts as untouched. It covers a node's boot and its
// wait for quorum.
const unattendedLimit = 5 * time.Minute

// Evidence is how an interrupted task recognizes a volume as its own.
type Evidence int

const (
	// ByName means that only the name is known, because the task ended before it recorded the volume's identity.
	ByName Evidence = iota
	// ByIdentity means that the identity matches, although a user may have changed the content since.
	ByIdentity
	// BySync means that the volume is a replica, whose content its last sync identifies.
	BySync
)

// IsForeign reports whether a volume exists and may hold a user's data instead of that of an interrupted task, which
// last ran at the time active. A file is foreign if it was modified later. Other volumes have no modification time, and
// count as foreign once a user could have written to them.
func (s *Service) IsForeign(ctx context.Context, volid string, active time.Time, known Evidence) (bool, error) {
	name, _ := state.VolumeStorage(volid)
	drv, err := s.Driver(name)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	all, err := drv.List(ctx)
	for _, v := range all {
		if pveconf.SameVolume(v.ID, volid) {
			return isForeign(v, drv.Features().Shared, active, known), nil
		}
	}
	return false, err
}

func isForeign(v storage.Volume, shared bool, active time.Time, known Evidence) bool {
	if v.Changed != 0 {
		return time.Unix(v.Changed, 0).Sub(active) > writeSlack
	}
	unattended := time.Since(active)
	if !shared { // nobody could write to it while the node was off
		unattended = min(unattended, sys.BootTime())
	}
	return known == ByName || known == ByIdentity && unattended > unattendedLimit
}

// checkNotBeingCloned refuses to create a user's volume for an incomplete clone, whose cleanup deletes the volume names
// that it has reserved.
func (s *Service) checkNotBeingCloned(id model.VMID) error {
	g, err := s.Files.Owner(id)
	if err == nil && g.Err == nil && pveconf.IsIncompleteClone(g.Config) {
		return model.Errorf(model.ErrBusy, "guest %s is an incomplete clone on node %s; wait until that node has "+
			"completed or removed it, or use another guest ID", id, g.Node)
	}
	return nil
}

// Reserved implements storage.ReservedDisks: the names of the volumes that a recovery has left behind are not reused.
func (s *Service) Reserved(id model.VMID, n int) bool { return s.local.reserved(id, n) }

func (l *storageLocal) reserved(id model.VMID, n int) bool {
	return l != nil && l.cache != nil && state.LeftDiskNumber(l.cache.Snapshot(), id, n)
}
