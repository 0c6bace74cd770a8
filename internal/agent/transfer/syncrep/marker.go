package syncrep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// marker lists the volumes of this node that are replicas of a guest's disks. Only those are overwritten, and no guest
// starts on them. It is a local file, so it stays true if an older cluster configuration is restored.
type marker struct {
	// Volumes has the ID of each replica.
	Volumes map[string]string `json:"volumes"`
	// Snapshots has the time of each guest snapshot that the replicas may have, by name.
	Snapshots map[string]int64 `json:"snapshots"`
	// Fallback is never nil, so that copies of a marker share it like the maps.
	Fallback *fallback `json:"fallback,omitzero"`
}

func (s *Service) markerFile(id model.VMID) string {
	return filepath.Join(s.Paths.SyncReplicas(), id.String()+".json")
}

func (s *Service) marker(id model.VMID) (marker, error) {
	m := marker{map[string]string{}, map[string]int64{}, &fallback{}}
	text, err := os.ReadFile(s.markerFile(id))
	if errors.Is(err, os.ErrNotExist) {
		return m, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	if err == nil && (m.Volumes == nil || m.Snapshots == nil || m.Fallback == nil) {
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
			return s.notPromoted(id, conf.Kind(), d.Value)
		}
	}
	return err
}

// refuseOthers keeps a guest from writing to another guest's replica, or to a disk that another guest's job
// replicates: its replica may be in sync, or about to be.
func (s *Service) refuseOthers(id model.VMID, conf *pveconf.Guest) error {
	for _, d := range conf.Disks() {
		owner, owned := pveconf.OwnerOf(d.Volume)
		if !owned || owner == id || d.ReadOnly || d.CDROM {
			continue
		}
		var replicated []string
		if job, _ := s.job(owner); s.runs(job) && slices.Contains(s.Files.Of(s.Node), owner) {
			replicated, _, _ = s.Volumes(job) // a job that cannot run has none
		}
		if r := s.cached(owner); replica.Current(r, s.Node) {
			replicated = append(replicated, r.Volumes...)
		}
		if s.IsReplica(owner, d.Volume) || slices.Contains(replicated, d.Volume) {
			return model.Errorf(model.ErrBusy,
				"%s (%s) is replicated synchronously for guest %s; attach it with ro=1, or detach it",
				d.Key, d.Volume, owner)
		}
	}
	return nil
}

// refuseWriters fails if another guest has one of a guest's volumes open for writing, which it may have done since
// before the job existed.
func (s *Service) refuseWriters(id model.VMID, volumes []string) error {
	for other, p := range s.Processes.List() {
		for _, d := range p.Info().Disks {
			if other != id && !d.ReadOnly && slices.Contains(volumes, d.Volume) {
				return model.Errorf(model.ErrBusy,
					"guest %s can write to %s, which would bypass the replica; detach %s there, or stop that guest",
					other, d.Volume, d.Key)
			}
		}
	}
	return nil
}

// Forget records that a volume of this node has been deleted, so that another one can have its name.
func (s *Service) Forget(ctx context.Context, volume string) error {
	id, _ := pveconf.OwnerOf(volume)
	if !s.IsReplica(id, volume) {
		return nil
	}
	return s.with(ctx, id, func(*entry) error { return s.unlist(id, func(v string) bool { return v == volume }) })
}

// unlist turns the replicas that selected accepts into ordinary volumes.
func (s *Service) unlist(id model.VMID, selected func(volume string) bool) error {
	m, err := s.marker(id)
	before := len(m.Volumes)
	if maps.DeleteFunc(m.Volumes, func(v, _ string) bool { return selected(v) }); err != nil ||
		len(m.Volumes) == before {
		return err
	}
	return s.save(id, m)
}

func (s *Service) notPromoted(id model.VMID, kind model.GuestKind, volume string) error {
	return model.Errorf(model.ErrConflict, "%s on node %s is a replica and may be out of date; move guest %s to the "+
		"node with its current disks with `%s failover %[3]s --to NODE`, or delete %[5]s to use the replica as it is",
		volume, s.Node, id, kind.Command(), s.markerFile(id))
}

// claimFormer marks the disks that a guest had on this node as its replicas, if the record allows that.
func (s *Service) claimFormer(id model.VMID, r record) (marker, error) {
	m, err := s.marker(id)
	if err != nil || len(m.Volumes) > 0 || !r.Synchronous.Former || r.Target != s.Node {
		return m, err
	}
	maps.Copy(m.Volumes, r.Synchronous.Replicas)
	maps.Copy(m.Snapshots, r.Synchronous.Snapshots)
	return m, s.save(id, m)
}

// maintainInterval is how often maintainReplicas runs for a guest on another node.
const maintainInterval = 10 * time.Second

// maintainReplicas marks former disks as replicas, and deletes snapshots that the guest no longer has.
func (s *Service) maintainReplicas(ctx context.Context, e *entry) error {
	if time.Since(e.pruned) < maintainInterval {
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
	if err != nil || f.Err != nil || !s.Replicates(e.id) || len(obsolete(m, f.Config)) == 0 {
		return err
	}
	_, conf, m, err := s.replicaOf(ctx, e.id, f.Node)
	if err != nil {
		return err
	}
	return s.prune(ctx, e, m, conf)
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
