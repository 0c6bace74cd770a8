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

// manifest lists the volumes of this node that are replicas of a guest's disks. Replication overwrites only those, and
// no guest starts on them. It is a local file, so it stays true if an older cluster configuration is restored.
type manifest struct {
	// Volumes maps each volume to the random ID of its replica. A recreated replica gets a new ID.
	Volumes map[string]string `json:"volumes"`
	// Snapshots has the time of each guest snapshot that the replicas may have, by name.
	Snapshots map[string]int64 `json:"snapshots"`
	// Fallback is never nil, so that copies of a manifest value share it, as they share the maps.
	Fallback *fallback `json:"fallback,omitzero"`
}

func (s *Service) manifestFile(id model.VMID) string {
	return filepath.Join(s.Paths.SyncReplicas(), id.String()+".json")
}

func (s *Service) readManifest(id model.VMID) (manifest, error) {
	m := manifest{map[string]string{}, map[string]int64{}, &fallback{}}
	text, err := os.ReadFile(s.manifestFile(id))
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
		return m, fmt.Errorf("read %s on node %s: %w", s.manifestFile(id), s.Node, err)
	}
	return m, nil
}

// saveManifest replaces a guest's manifest durably, and removes the file if it lists no volume.
func (s *Service) saveManifest(id model.VMID, m manifest) error {
	if err := os.MkdirAll(s.Paths.SyncReplicas(), 0o700); err != nil {
		return err
	}
	if err := sys.WriteFile(s.manifestFile(id), state.MustJSON(m)); err != nil || len(m.Volumes) > 0 {
		return err
	}
	return os.Remove(s.manifestFile(id)) // if a crash undoes the removal, the file lists no volume
}

// IsReplica reports whether a volume of this node is a synchronous replica.
func (s *Service) IsReplica(id model.VMID, volume string) bool {
	m, _ := s.readManifest(id) // a start reports the error
	return m.Volumes[volume] != ""
}

// checkNoUnpromotedReplicas returns an error if one of the guest's disks is still listed as a replica.
func (s *Service) checkNoUnpromotedReplicas(id model.VMID, conf *pveconf.Guest) error {
	m, err := s.readManifest(id)
	for _, d := range conf.OwnDisks() {
		if m.Volumes[d.Value] != "" {
			return s.notPromoted(id, conf.Kind(), d.Value)
		}
	}
	return err
}

// checkForeignDisks returns an error if conf would let a guest write to another guest's replica, or to a disk that
// another guest's job replicates. Such writes would bypass a replica that is in sync, or about to be.
func (s *Service) checkForeignDisks(id model.VMID, conf *pveconf.Guest) error {
	for _, d := range conf.Disks() {
		owner, owned := pveconf.OwnerOf(d.Volume)
		if !owned || owner == id || d.ReadOnly || d.CDROM {
			continue
		}
		var replicated []string
		if job, _ := s.job(owner); s.isActive(job) && slices.Contains(s.Files.Of(s.Node), owner) {
			replicated, _, _ = s.Volumes(job) // on error, the job has no volumes
		}
		if r := s.cachedRecord(owner); replica.Current(r, s.Node) {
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

// checkNoOtherWriters returns an error if another guest has one of a guest's volumes open for writing. That guest may
// have been started before the job was created.
func (s *Service) checkNoOtherWriters(id model.VMID, volumes []string) error {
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
	return s.withEntry(ctx, id, func(*entry) error {
		return s.removeFromManifest(id, func(v string) bool { return v == volume })
	})
}

// removeFromManifest turns the selected replicas into ordinary volumes.
func (s *Service) removeFromManifest(id model.VMID, selected func(volume string) bool) error {
	m, err := s.readManifest(id)
	before := len(m.Volumes)
	if maps.DeleteFunc(m.Volumes, func(v, _ string) bool { return selected(v) }); err != nil ||
		len(m.Volumes) == before {
		return err
	}
	return s.saveManifest(id, m)
}

func (s *Service) notPromoted(id model.VMID, kind model.GuestKind, volume string) error {
	return model.Errorf(model.ErrConflict, "%s on node %s is a replica and may be out of date; move guest %s to the "+
		"node with its current disks with `%s failover %[3]s --to NODE`, or delete %[5]s to use the replica as it is",
		volume, s.Node, id, kind.Command(), s.manifestFile(id))
}

// claimFormerDisks adds the disks that a guest had on this node before it left to the manifest, as its replicas, if the
// job's record in the store allows that (see model.SyncState.Former). It returns the manifest.
func (s *Service) claimFormerDisks(id model.VMID, r record) (manifest, error) {
	m, err := s.readManifest(id)
	if err != nil || len(m.Volumes) > 0 || !r.Synchronous.Former || r.Target != s.Node {
		return m, err
	}
	maps.Copy(m.Volumes, r.Synchronous.Replicas)
	maps.Copy(m.Snapshots, r.Synchronous.Snapshots)
	return m, s.saveManifest(id, m)
}

// maintainInterval is how often maintainReplicas runs for a guest on another node.
const maintainInterval = 10 * time.Second

// maintainReplicas calls claimFormerDisks if necessary, and deletes replica snapshots that the guest no longer has.
func (s *Service) maintainReplicas(ctx context.Context, e *entry) error {
	if time.Since(e.lastMaintained) < maintainInterval {
		return nil
	}
	e.lastMaintained = time.Now()
	m, err := s.readManifest(e.id)
	if err != nil {
		return err
	}
	if r := s.cachedRecord(e.id); len(m.Volumes) == 0 && r.Synchronous.Former && r.Target == s.Node {
		_, _, _, err := s.checkReplicaRole(ctx, e.id, r.Source)
		return err
	}
	f, err := s.Files.Owner(e.id)
	if err != nil || f.Err != nil || !s.Replicates(e.id) || len(obsoleteSnapshots(m, f.Config)) == 0 {
		return err
	}
	_, conf, m, err := s.checkReplicaRole(ctx, e.id, f.Node)
	if err != nil {
		return err
	}
	return s.pruneSnapshots(ctx, e, m, conf)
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

// checkVolumeExists returns storage.ErrNotFound if this node lacks a volume.
func (s *Service) checkVolumeExists(ctx context.Context, volume string) error {
	drv, err := s.driver(volume)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	_, err = drv.Lookup(ctx, volume)
	return err
}
