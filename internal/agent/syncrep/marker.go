package syncrep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// marker says which of this node's volumes are replicas of a guest's disks. Only those are overwritten, and no guest
// starts on them. It is a file of the node, so it stays true when the cluster returns to an older configuration.
type marker struct {
	// Volumes has the ID of each replica.
	Volumes map[string]string `json:"volumes"`
	// Snapshots has the time of each guest snapshot that the replicas may have, by name.
	Snapshots map[string]int64 `json:"snapshots"`
}

func (s *Service) markerFile(id model.VMID) string {
	return filepath.Join(s.Paths.SyncReplicas(), id.String()+".json")
}

func (s *Service) marker(id model.VMID) (marker, error) {
	m := marker{map[string]string{}, map[string]int64{}}
	text, err := os.ReadFile(s.markerFile(id))
	if errors.Is(err, os.ErrNotExist) {
		return m, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	if err == nil && (m.Volumes == nil || m.Snapshots == nil) {
		err = errors.New("it is incomplete")
	}
	if err != nil {
		return m, fmt.Errorf("read %s on node %s: %w", s.markerFile(id), s.Node, err)
	}
	return m, nil
}

// save replaces a marker durably.
func (s *Service) save(id model.VMID, m marker) error {
	if err := os.MkdirAll(s.Paths.SyncReplicas(), 0o700); err != nil {
		return err
	}
	if err := sys.WriteFile(s.markerFile(id), state.MustJSON(m)); err != nil || len(m.Volumes) > 0 {
		return err
	}
	return os.Remove(s.markerFile(id)) // if a crash undoes this, the file is empty
}

// IsReplica reports whether a volume of this node is a synchronous replica.
func (s *Service) IsReplica(id model.VMID, volume string) bool {
	m, _ := s.marker(id) // a start reports the error
	return m.Volumes[volume] != ""
}

// refuseReplicas keeps a guest from starting on replicas that have not been promoted.
func (s *Service) refuseReplicas(id model.VMID, conf *pveconf.Guest) error {
	m, err := s.marker(id)
	for _, d := range conf.OwnDisks() {
		if m.Volumes[d.Value] != "" {
			return s.notPromoted(id, d.Value)
		}
	}
	return err
}

func (s *Service) notPromoted(id model.VMID, volume string) error {
	return model.Errorf(model.ErrConflict, "%s on node %s is a replica and may be out of date; move guest %s to the node "+
		"with its current disks with `sauh vm failover %[3]s --to NODE`, or delete %s to use the replica as it is",
		volume, s.Node, id, s.markerFile(id))
}

// claimFormer marks the disks that a guest had on this node as its replicas, if the record allows that.
func (s *Service) claimFormer(id model.VMID, r record) (marker, error) {
	m, err := s.marker(id)
	if err != nil || len(m.Volumes) > 0 || !r.Synchronous.Former || r.Target != s.Node {
		return m, err
	}
	maps.Copy(m.Volumes, r.Synchronous.Copies)
	maps.Copy(m.Snapshots, r.Synchronous.Snapshots)
	return m, s.save(id, m)
}

// tendInterval is how often the replicas of a guest on another node are looked after.
const tendInterval = 10 * time.Second

// tendReplicas marks former disks, deletes snapshots that the guest no longer has, and forgets deleted replicas.
func (s *Service) tendReplicas(ctx context.Context, e *entry) error {
	if time.Since(e.pruned) < tendInterval {
		return nil
	}
	e.pruned = time.Now()
	m, err := s.marker(e.id)
	if err != nil {
		return err
	}
	if r := s.cached(e.id); len(m.Volumes) == 0 && r.Synchronous.Former && r.Target == s.Node {
		_, _, _, err := s.replicaOf(ctx, e.id, r.Source)
		return err
	}
	f, err := s.Files.Owner(e.id)
	if s.Replicates(e.id) {
		if err != nil || f.Err != nil || len(obsolete(m, f.Config)) == 0 {
			return err
		}
		_, conf, m, err := s.replicaOf(ctx, e.id, f.Node)
		if err != nil {
			return err
		}
		return s.prune(ctx, e, m, conf)
	}
	for volume := range m.Volumes {
		if err := s.exists(ctx, volume); errors.Is(err, storage.ErrNotFound) {
			delete(m.Volumes, volume)
			return s.save(e.id, m)
		}
	}
	return nil
}

func (s *Service) driver(volume string) (storage.Driver, error) {
	name, _ := state.VolumeStorage(volume)
	drv, err := s.Storages.Driver(name)
	if err == nil && drv.Features().Shared {
		err = fmt.Errorf("storage %s is shared", name)
	}
	if err != nil { // not ErrNotFound, which would say that the volume is gone
		return nil, model.Errorf(model.ErrUnavailable, "node %s cannot hold a replica of %s: %v", s.Node, volume, err)
	}
	return drv, nil
}

// exists returns storage.ErrNotFound if this node lacks a volume.
func (s *Service) exists(ctx context.Context, volume string) error {
	drv, err := s.driver(volume)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	_, _, err = drv.File(ctx, volume)
	return err
}
