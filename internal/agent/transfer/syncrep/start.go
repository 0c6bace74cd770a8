package syncrep

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/vm/qmp"
)

// start is the start of a guest that has or had a synchronous job.
type start struct {
	job      pveconf.Replication
	previous replica.Record
	// rejoins is set if the job's record in the store still says that the replica is in sync, so the process must not
	// write before prepareProcess has succeeded, which sets prepared.
	rejoins, prepared bool
	// needsBitmaps is set if the disks are identical to their replicas, and the process starts paused so that its base
	// bitmaps, which track where the replicas may differ, can be created.
	needsBitmaps bool
	// done is the lifetime of a container until it has a process.
	done manualLifetime
}

// BeforeStart is called directly before a guest's process is created. paused is set if the guest starts paused, and
// resume if replication must then resume it. The caller holds the guest's lock, and calls after with the outcome.
func (s *Service) BeforeStart(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, paused, resume bool,
) (after func(started bool, logf guest.Logf) error, err error) {
	if err := errors.Join(s.checkForeignDisks(id, conf), s.forgetAttachment(id)); err != nil {
		return nil, err
	}
	old, err := s.readRecord(ctx, id)
	if err != nil {
		return nil, err
	}
	if old.revision == 0 && !resume && !s.hasOrHadJob(id) {
		return func(bool, guest.Logf) error { return nil }, s.checkNoUnpromotedReplicas(id, conf)
	}
	st := &start{done: make(manualLifetime)}
	err = s.withEntry(ctx, id, func(e *entry) error {
		s.closeLink(e)
		if err := s.takeOver(ctx, e); err != nil {
			return err
		}
		if err := s.checkNoUnpromotedReplicas(id, conf); err != nil {
			return err
		}
		if err := s.recordStart(ctx, id, st, paused, resume); err != nil {
			return err
		}
		e.start.Store(st)
		return nil
	})
	return func(started bool, logf guest.Logf) error {
		defer s.Wake()
		defer s.entry(id).start.Store(nil)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), qemuTimeout)
		defer cancel()
		p, running := s.process(id)
		if started && running {
			defer close(st.done)
			return s.afterStart(ctx, st, p, resume, logf)
		}
		if close(st.done); !started && paused && conf.Kind() == model.VM && replica.Current(st.previous, s.Node) {
			// A VM that failed to start paused has written nothing, so restore the record. A container's init may have
			// run.
			return s.commit(ctx, id, st.job, func(replica.Record) (replica.Record, error) { return st.previous, nil })
		}
		return nil
	}, err
}

// recordStart commits that the disks may no longer be identical to their replicas, or that the replica is stale if the
// new process cannot rejoin it.
func (s *Service) recordStart(ctx context.Context, id model.VMID, st *start, paused, resume bool) error {
	st.job, _ = s.job(id)
	var volumes, keys []string
	canRejoin := paused && s.isActive(st.job)
	if canRejoin {
		var jobErr error
		volumes, keys, jobErr = s.Volumes(st.job)
		canRejoin = jobErr == nil
	}
	return s.markStale(ctx, id, func(old replica.Record, next *replica.Record) {
		st.previous, st.rejoins = old, canRejoin && replica.Current(old, s.Node) &&
			listsExactly(old, st.job, volumes, keys)
		st.needsBitmaps = paused && replica.Current(old, s.Node) && old.Target == st.job.Target && old.Synchronous.Clean
		if st.rejoins {
			*next = replica.Started(old)
		}
		next.Synchronous.Paused = resume
		next.Failures, next.Error = 0, "" // those failures belong to the previous process
	})
}

// BeforeMount attaches the volumes of a container that is starting.
func (s *Service) BeforeMount(ctx context.Context, d lxc.Daemon) error {
	id := d.Spec().VMID
	e := s.existingEntry(id)
	if e == nil {
		return nil
	}
	if st := e.start.Load(); st != nil {
		return s.prepareProcess(ctx, st, process{lifetime: st.done, id: id, volumes: d})
	}
	return nil
}

// prepareProcess returns nil when a new process may write: its disks are attached, or the replica is marked as stale.
func (s *Service) prepareProcess(ctx context.Context, st *start, p process) error {
	ctx, r := qmp.WithCommandTimeout(ctx, qemuTimeout), st.previous
	if st.needsBitmaps && p.ct == nil {
		s.createBaseBitmaps(ctx, p, r.Synchronous.Replicas)
	}
	if st.prepared = !st.rejoins; st.prepared {
		return nil
	}
	err := s.withEntry(ctx, p.id, func(e *entry) error {
		var why error
		switch {
		case p.ct != nil:
			why = errors.New("the container has mounted its volumes already")
		case p.incoming():
			why = errors.New("the VM resumes from saved memory")
		default:
			why = s.holdWrites(ctx, e, p, r.Volumes, r.Keys)
		}
		if why != nil {
			s.logf(p.id, "the replica cannot stay in sync: %v", why)
			return s.runWithoutReplica(ctx, e)
		}
		s.startSession(ctx, e.link, st.job, r.Volumes, r.Keys, nil, true)
		return <-e.link.session.startResult // each step until then has a timeout
	})
	st.prepared = err == nil
	return err
}

// runWithoutReplica lets a process that has not run yet write without its replica.
func (s *Service) runWithoutReplica(ctx context.Context, e *entry) error {
	if e.link != nil { // some disks may be attached
		return s.release(ctx, e, e.link.guest)
	}
	return s.markStale(ctx, e.id, nil)
}

func (s *Service) afterStart(ctx context.Context, st *start, p process, resume bool, logf guest.Logf) error {
	if st.prepared { // the container that was starting has a process now, whose session rejoins the replica
		if err := s.withEntry(ctx, p.id, func(e *entry) error {
			if e.link == nil {
				return nil
			}
			return s.listen(ctx, e, p)
		}); err != nil {
			logf("WARN: %v", err) // Run retries
		}
	} else if err := s.prepareProcess(ctx, st, p); err != nil {
		if running := s.Processes.Get(p.id); running != nil {
			err = errors.Join(err, running.Kill(context.WithoutCancel(ctx)))
		}
		return fmt.Errorf("%w, because its replica would have missed writes unnoticed: %w",
			guest.ErrStoppedAtStart, err)
	}
	if r := s.cachedRecord(p.id); resume && s.requiresInSync(st.job, r) && !replica.Current(r, s.Node) {
		logf("NOTE: the guest stays paused until its replica on node %s is in sync, because job %s is strict",
			st.job.Target, st.job.ID)
	} else if resume {
		return s.unpause(ctx, p)
	}
	return nil
}
