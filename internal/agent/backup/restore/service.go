package restore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"sauh.dev/sauh/internal/agent/backup/references"
	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

// Catalog finds backups and records their attributes.
type Catalog interface {
	Resolve(ctx context.Context, archive string) (at backup.Location, name string, err error)
	Annotate(ctx context.Context, volid string, a backup.Annotation) error
}

// Deps are the dependencies of [Service].
type Deps struct {
	Node string
	// Dir holds the records of restores that are in progress or not cleaned up.
	Dir       string
	Log       *slog.Logger
	Store     store.Store
	Quorate   func() bool
	Files     state.Guests
	Tasks     guest.Tasks
	Storages  *storages.Service
	Volumes   *guest.Volumes
	Processes *guest.Table
	Resources *guest.Resources
	Creator   *provision.Creator
	Starter   *lifecycle.Starter
	Disks     *disks.Service
	Quotas    *quotas.Service
	Catalog   Catalog
	Engine    backup.Engine
	// Arbiters keeps replication from using a guest's disks while they are replaced.
	Arbiters *arbiter.Guests
	// References restores the cluster settings that referred to a guest, such as its pool and HA resource.
	References *references.Service
	// AddHAResource adds an HA resource.
	AddHAResource func(ctx context.Context, r api.HAResource) error
	// Forget deletes the guest's metrics history.
	Forget func(model.VMID)
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
}

// Service implements api.Restores.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

func (s *Service) kindOf(k model.GuestKind) kind {
	if k == model.CT {
		return containers{s}
	}
	return vms{s}
}

// RestoreBackup implements api.Restores.
func (s *Service) RestoreBackup(ctx context.Context, r api.GuestRestoreRequest) (upid string, err error) {
	if !s.Quorate() {
		return "", state.WriteError("restore guest "+r.VMID.String(), store.ErrNoQuorum)
	}
	j := &job{GuestRestoreRequest: r}
	defer func() {
		if err != nil {
			j.closeStream()
		}
	}()
	socket, isStream := vzdump.StreamSocket(r.Archive)
	if isStream { // open the stream before the other checks, because its writer may take hours to begin
		if err := s.openStream(ctx, j, socket); err != nil {
			return "", err
		}
	}
	if j.replaced, err = s.guestToReplace(ctx, r); err != nil {
		return "", err
	}
	if !isStream {
		if j.source, j.manifest, err = s.open(ctx, r.Archive); err != nil {
			return "", err
		}
	}
	k, err := s.plan(ctx, j)
	if err != nil {
		return "", err
	}
	run := func(ctx context.Context, t *task.Task) error {
		defer j.closeStream()
		for _, note := range r.Notes {
			t.Logf("NOTE: %s", note)
		}
		if err := s.restore(ctx, k, j, t.Logf); errors.Is(err, context.Canceled) {
			return fmt.Errorf("the restore was cancelled: %w", err)
		} else if err != nil {
			return err
		}
		return s.activate(ctx, j, t.Logf)
	}
	return s.Tasks.Start(ctx, r.Kind.TaskType("restore"), r.VMID, "restore", run)
}

// BackupConfig implements api.Restores.
func (s *Service) BackupConfig(ctx context.Context, archive string) (string, error) {
	_, m, err := s.open(ctx, archive)
	if err != nil {
		return "", err
	}
	_, file, err := guestIn(archive, m)
	return string(file), err
}

// restore replaces or creates the guest. The caller holds the guest's lock.
func (s *Service) restore(ctx context.Context, k kind, j *job, logf guest.Logf) error {
	unreserve, err := s.Quotas.Reserve(ctx, j.quotaChange())
	if err != nil {
		return err
	}
	defer unreserve()
	rec := newRecord(j)
	err = s.write(ctx, k, j, rec, logf)
	if err == nil {
		var release func()
		// Stop replication first, because ZFS cannot delete a volume that it is sending.
		if release, err = s.Arbiters.Of(j.VMID).Exclusive(ctx); err == nil {
			defer release()
			err = s.commit(ctx, j, rec, logf)
		}
	}
	s.finish(ctx, rec, logf)
	if err != nil && j.replaced != nil && rec.Digest == "" {
		return fmt.Errorf("%w; %s %s was not changed", err, j.Kind.Noun(), j.VMID)
	}
	return err
}

// write creates the job's volumes and fills them. Afterwards j.conf refers to them. The caller must clean up with rec.
func (s *Service) write(ctx context.Context, k kind, j *job, rec *record, logf guest.Logf) error {
	logf("restoring %s as %s %s", j.Archive, j.Kind.Noun(), j.VMID)
	for _, message := range j.messages {
		logf("%s", message)
	}
	var names []string
	for _, v := range j.volumes {
		names = append(names, v.storage)
	}
	limit, err := s.Storages.Bandwidth(pveconf.TransferRestore, j.Bandwidth, append(names, j.location.Storage)...)
	if err != nil {
		return err
	}
	if limit > 0 {
		logf("bandwidth limit: %s/s", units.FormatBytes(limit))
	}
	if rec.releaseStorages, err = s.Storages.Hold(ctx, "restore of guest "+j.VMID.String(), names...); err != nil {
		return err
	}
	s.keepActive(rec)
	if err := s.reserve(ctx, j, rec); err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseAllocate)
	for i := range j.volumes {
		v := &j.volumes[i]
		if err := s.allocate(ctx, j, v, rec); err != nil {
			return fmt.Errorf("%s: %w", v.key, err)
		}
		logf("%s: created volume %s (%s)", v.key, v.id, units.FormatBytes(v.size))
		if err := v.attach(j.conf, v.id); err != nil {
			return err
		}
	}
	storage.Phase(ctx, model.PhaseRestore)
	if err := k.fill(backup.WithLog(storage.WithBandwidth(ctx, limit), logf), j, logf); err != nil {
		return fmt.Errorf("restore %s: %w", j.Archive, err)
	}
	logf("all data was restored and verified")
	return nil
}

// activate converts or starts a guest that has been restored, and creates the settings that refer to it.
func (s *Service) activate(ctx context.Context, j *job, logf guest.Logf) error {
	s.Tasks.AwaitCache(ctx)
	err := s.start(ctx, j, logf)
	started := j.Start && err == nil
	j.references.Apply(context.WithoutCancel(ctx), started, logf) // the guest exists, even if the task is cancelled
	if _, managed := s.Resources.States()[j.VMID]; !j.HAManaged || managed {
		return err
	}
	r := api.HAResource{SID: j.Kind.SID(j.VMID), State: string(pveconf.HAStopped)}
	if started {
		r.State = string(pveconf.HAStarted)
	}
	if addErr := s.AddHAResource(ctx, r); addErr != nil {
		return errors.Join(err,
			fmt.Errorf("the guest was restored but is not HA-managed; retry with `sauh ha add %s`: %w",
				r.SID, addErr))
	}
	logf("added HA resource %s with the requested state %s", r.SID, r.State)
	return err
}

// start converts a template, or starts the guest if that was requested.
func (s *Service) start(ctx context.Context, j *job, logf guest.Logf) error {
	id := j.VMID
	if j.conf.Template() {
		if err := s.Disks.Template(ctx, id, "", logf); err != nil {
			logf("WARN: the template's disks are not base volumes, so it supports only full clones: %v", err)
		}
		return nil
	}
	if !j.Start {
		return nil
	}
	if requested, managed := s.Resources.States()[id]; managed {
		logf("requesting that HA start the guest")
		return s.Resources.Request(ctx, id, requested, pveconf.HAStarted)
	}
	if err := s.Starter.Start(ctx, lifecycle.Request{ID: id, Log: logf}); err != nil {
		return fmt.Errorf("the guest was restored but failed to start: %w", err)
	}
	return nil
}
