package restore

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// record is the journal entry from which the cleanup works. It is written to disk before the objects that it lists are
// created.
type record struct {
	VMID model.VMID `json:"vmid"`
	// Token is a random ID of this restore. It also appears in the configuration of the placeholder, which reserves a
	// new guest's ID, and of the temporary guest that tests whether a backup boots.
	Token string `json:"token"`
	// New are the new volumes, as "STORAGE:NAME" without directory and extension. They may not exist.
	New []string `json:"new,omitempty"`
	// Shared has the sizes of the new volumes that are also listed in the store, by ID; see [IncompletePrefix].
	Shared map[string]int64 `json:"shared,omitempty"`
	// Digest is that of the restored configuration. It is set before the commit is attempted.
	Digest string `json:"digest,omitempty"`
	// Decided means that the commit can no longer happen, and the lists have only what is left to delete.
	Decided bool `json:"decided,omitempty"`
	// Obsolete are the old guest's volumes to delete after the commit. Kept are its other volumes, from which only the
	// snapshots named in Snapshots are deleted.
	Obsolete  []string `json:"obsolete,omitempty"`
	Kept      []string `json:"kept,omitempty"`
	Snapshots []string `json:"snapshots,omitempty"`
	// Identities distinguishes each new or obsolete volume from a later one with the same name; see
	// storages.Service.Identity. A value is "" if it could not be determined.
	Identities map[string]string `json:"identities,omitempty"`
	// Active is the last time at which the task was running. Until a cleanup saves the record, it is taken from the
	// modification time of the record's file.
	Active time.Time `json:"active,omitzero"`

	bootTest        bool
	releaseStorages func() // releases the hold on the storages; nil unless the task is running and has taken it
}

func newRecord(j *job) *record {
	return &record{VMID: j.VMID, Token: rand.Text(), Identities: map[string]string{}, bootTest: j.bootTest}
}

// identify records the identity of a volume, even if the task was stopped.
func (s *Service) identify(ctx context.Context, rec *record, id string) {
	var err error
	rec.Identities[id], err = s.Storages.Identity(context.WithoutCancel(ctx), id)
	if err != nil && !errors.Is(err, storage.ErrNotFound) {
		s.Log.Warn("cannot identify a volume, so it remains if the restore is interrupted", "volume", id, "err", err)
	}
}

func (s *Service) records() journal.Journal[*record] {
	return journal.Journal[*record]{Dir: s.Dir, Suffix: ".json"}
}

func (s *Service) entryOf(rec *record) journal.Entry[*record] {
	return s.records().OfRun(rec.VMID, rec.Token)
}

func (s *Service) save(rec *record) error { return s.entryOf(rec).Put(rec) }

// keepActive updates the modification time of the record's file until its storages are released.
func (s *Service) keepActive(rec *record) {
	path, release := s.entryOf(rec).Path, rec.releaseStorages
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for ctx.Err() == nil {
			wait.Sleep(ctx, activeInterval)
			_ = unix.Utimes(path, nil) // it may not exist
		}
	}()
	rec.releaseStorages = func() {
		cancel()
		<-stopped
		release()
	}
}

func (s *Service) deleteRecord(ctx context.Context, rec *record) error {
	if rec.Shared != nil {
		if err := s.setKey(ctx, rec, nil); err != nil {
			return err
		}
	}
	return s.entryOf(rec).Delete()
}

// markTemporary adds the token and a lock to conf, which marks it as a temporary guest that the cleanup removes.
func (r *record) markTemporary(conf *pveconf.Guest) error {
	what := "This guest is being restored from a backup."
	if r.bootTest {
		what = "This temporary guest tests whether a backup boots."
	}
	return errors.Join(conf.Set("description", what+" ("+r.Token+")"), conf.Set("lock", pveconf.LockCreate))
}

func (r *record) isMarkedTemporary(file []byte) bool { return bytes.Contains(file, []byte(r.Token)) }

// isNew reports whether a volume is one of r.New.
func (r *record) isNew(id string) bool { return slices.Contains(r.New, shortName(id)) }

// shortName turns "nas:100/vm-100-disk-0.qcow2" into "nas:vm-100-disk-0".
func shortName(id string) string {
	name, _ := state.VolumeStorage(id)
	base, _, _ := strings.Cut(storage.BaseName(id), ".")
	return name + ":" + base
}

// allocate creates a volume. It saves the name in the record first, so that the cleanup finds the volume after a crash.
func (s *Service) allocate(ctx context.Context, j *job, v *volume, rec *record) error {
	drv, err := s.Storages.Driver(v.storage)
	if err != nil {
		return err
	}
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	taken, err := takenNames(ctx, j, drv)
	if err != nil {
		return err
	}
	for n := range storage.MaxDisks {
		suffix := fmt.Sprintf("-%s-disk-%d", j.VMID, n)
		if slices.Contains(taken, v.storage+":vm"+suffix) || slices.Contains(taken, v.storage+":base"+suffix) ||
			s.Storages.Reserved(j.VMID, n) {
			continue
		}
		rec.New = append(rec.New, v.storage+":vm"+suffix)
		if err := s.save(rec); err != nil {
			return err
		}
		a := storage.Allocation{VMID: j.VMID, Name: "vm" + suffix, Format: v.format, Size: v.size, Content: j.content()}
		created, err := drv.Allocate(ctx, a)
		if errors.Is(err, storage.ErrExists) {
			rec.New = rec.New[:len(rec.New)-1]
			continue
		}
		if err != nil {
			return err
		}
		s.identify(ctx, rec, created.ID)
		if drv.Features().Shared {
			err = s.recordSharedVolume(ctx, rec, created)
		} else {
			err = s.save(rec)
		}
		if err != nil {
			return err
		}
		image, err := drv.Attach(ctx, created.ID)
		v.id, v.file = created.ID, backup.Volume{Path: image.Path, Format: string(image.Format)}
		return err
	}
	return model.Errorf(model.ErrExists, "storage %s has no free volume name for guest %s", v.storage, j.VMID)
}

// takenNames lists the short names of the volumes on a storage, and of those that the old guest refers to. One of the
// latter may be missing, and a half-written volume must not take its name.
func takenNames(ctx context.Context, j *job, drv storage.Driver) ([]string, error) {
	existing, err := drv.List(ctx)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, v := range existing {
		names = append(names, shortName(v.ID))
	}
	if j.replaced != nil {
		for _, id := range volumesOf(j.replaced) {
			names = append(names, shortName(id))
		}
	}
	return names, nil
}
