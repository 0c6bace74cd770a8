package disks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// liveCapture is a point-in-time view of a running VM's disks, for a backup or a clone.
type liveCapture struct {
	*capture.Live
	view *dirty.View
	// index has the position of each disk in the view, by key. The TPM's state is not among them.
	index map[string]int
	tpm   []byte
	// end releases the view. stored is as in capture.Capture.End.
	end func(ctx context.Context, stored bool) error
}

// writes reports whether QEMU or the TPM emulator can write a disk.
func (m machine) writes(d disk) bool {
	has, ok := m.Spec().Disk(d.key)
	return ok && !has.ReadOnly && !has.CDROM && pveconf.SameVolume(has.Volume, d.volume)
}

func (m machine) viewOf(d qemu.Disk) dirty.Disk {
	return dirty.Disk{QEMU: m, Device: d.ID, Object: d.Object(), Node: d.Node(), Socket: m.Spec().NBDSocket()}
}

// captureLive captures disks that m writes. Nothing is left after an error.
func (s *Service) captureLive(
	ctx context.Context, m machine, all []disk, r capture.Request,
) (_ *liveCapture, err error) {
	if err := s.checkResponsive(ctx, r.ID, 1); err != nil {
		return nil, err
	}
	syncs := s.Arbiters.Of(r.ID)
	allowSyncs, err := syncs.Exclusive(ctx)
	if err != nil {
		return nil, err
	}
	defer allowSyncs()
	in := &liveCapture{index: map[string]int{}}
	in.end = func(ctx context.Context, stored bool) error {
		ctx = context.WithoutCancel(ctx)
		if in.Live != nil {
			if err := in.End(ctx, stored); err != nil && !m.exited() {
				return fmt.Errorf("end the capture of guest %s, which will be retried: %w", r.ID, err)
			}
		}
		return s.releaseCapture(ctx, r.ID, m.Process, r.Logf)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, in.end(ctx, false))
		}
	}()
	if err := s.releaseCapture(ctx, r.ID, m.Process, r.Logf); err != nil {
		return nil, err
	}
	space, err := s.Scratch().Reserve(ctx, r.ID, r.Fleecing, r.Logf)
	if err != nil {
		return nil, err
	}
	var viewed []dirty.Disk
	tpmPath := ""
	for _, d := range all {
		has, _ := m.Spec().Disk(d.key)
		switch {
		case d.key == tpmState:
			tpmPath = has.Path
		case has.Passthrough:
			return nil, model.Errorf(model.ErrInvalid, "%s has scsiblock=1, so QEMU does not see the guest's writes "+
				"to it; exclude it with backup=0, or stop the guest first", d.key)
		default:
			v := m.viewOf(has)
			v.Scratch = space.For(d.volume)
			v.Shared = strings.HasPrefix(d.volume, "/") || s.UserOf(d.volume, r.ID) != ""
			in.index[d.key], viewed = len(viewed), append(viewed, v)
		}
	}
	if err := m.NoteCapture(qemu.Capture{Active: true}); err != nil {
		return nil, err
	}
	in.view, err = dirty.Open(ctx, syncs, viewed, r.Track, func(begin func(context.Context) error) error {
		return m.quiesce(ctx, mayFreeze(r.Config, m), r.Pause || len(all) > 1, r.Logf, func() (err error) {
			if err = begin(ctx); err == nil && tpmPath != "" {
				in.tpm, err = readTPM(ctx, tpmPath)
			}
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	in.Live = capture.Watch(ctx, in.view, space)
	return in, nil
}

// quiesce runs f while the guest's file systems are frozen and while it is paused, as far as requested. Both are
// recorded first, so that a restarted agent (the per-node daemon) can undo them.
func (m machine) quiesce(ctx context.Context, freeze, pause bool, logf Logf, f func() error) (err error) {
	status, err := m.statusWithTimeout(ctx)
	if err != nil {
		return err
	}
	if status != "running" {
		logf("the guest is not running (%s), so its file systems are captured as they are", status)
		return f()
	}
	// The guest may still be frozen from before an agent restart.
	c := qemu.Capture{Active: true, Frozen: freeze || m.Capture().Frozen, Paused: pause}
	if err := m.NoteCapture(c); err != nil {
		return err
	}
	if freeze {
		defer suspendThaws(m)()
	}
	defer func() { err = errors.Join(err, m.NoteCapture(m.unquiesce(ctx, c, logf))) }()
	if freeze {
		c.Frozen = tryFreeze(ctx, agentOf(m), logf)
	}
	if pause {
		short, cancel := context.WithTimeout(ctx, pauseTimeout)
		defer cancel()
		if err := m.do(short, "stop", nil, nil); err != nil {
			return fmt.Errorf("pause the guest: %w", err)
		}
	}
	if err := f(); err != nil {
		return err
	}
	if pause {
		err = m.resume(ctx)
		c.Paused = err != nil
	}
	return err
}

// unquiesce resumes and thaws the guest as far as c requires, and returns what remains to be done.
func (m machine) unquiesce(ctx context.Context, c qemu.Capture, logf Logf) qemu.Capture {
	c.Paused = c.Paused && m.resume(ctx) != nil
	if c.Frozen && !c.Paused {
		c.Frozen = thaw(ctx, m, logf)
	}
	return c
}

// releaseCapture removes what a backup or a clone has left. p is nil for a guest that is not a running VM. It is
// idempotent.
func (s *Service) releaseCapture(ctx context.Context, id model.VMID, p Process, logf Logf) error {
	if p != nil && p.Capture().Active && !(machine{p}).exited() {
		if err := (machine{p}).releaseCapture(ctx, logf); err != nil && !(machine{p}).exited() {
			return err
		}
	}
	if err := s.Scratch().Free(ctx, id); err != nil {
		logf("WARN: %v; this will be retried", err)
	}
	return nil
}

func (m machine) releaseCapture(ctx context.Context, logf Logf) error {
	if m.unquiesce(ctx, m.Capture(), logf).Paused {
		return model.Errorf(model.ErrUnavailable, "cannot resume guest %s, because QEMU is not responding",
			m.Spec().VMID)
	}
	if err := m.NoteCapture(qemu.Capture{Active: true}); err != nil {
		return err
	}
	var all []dirty.Disk
	for _, d := range m.Spec().Disks {
		if m.nodeOf(d.Volume) != "" {
			all = append(all, m.viewOf(d))
		}
	}
	if err := dirty.Release(ctx, all); err != nil {
		return err
	}
	return m.NoteCapture(qemu.Capture{})
}

// Scratch provides the scratch images of captures.
func (s *Service) Scratch() capture.Scratch {
	return capture.Scratch{Dir: s.ScratchDir, Storage: s.Storage}
}

// readTPM returns the state of a TPM, at the full size of its volume: swtpm shrinks a file, and could not grow a block
// volume that the state is restored to.
func readTPM(ctx context.Context, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	read := func() ([]byte, error) {
		f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		state, err := io.ReadAll(io.LimitReader(f, qemu.TPMStateSize))
		return slices.Concat(state, make([]byte, qemu.TPMStateSize-len(state))), err
	}
	state, err := dirty.ReadStable(ctx, func(ctx context.Context) ([]byte, error) {
		return storage.CallOrAbandon(ctx, read, func(cause error) error { return cause })
	})
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", tpmState, err)
	}
	return state, nil
}

// explain is like capture.Live.Explain, but also considers that the guest may have stopped.
func (in *liveCapture) explain(ctx context.Context, m machine, err error) error {
	if err = in.Explain(ctx, err); err != nil && ctx.Err() == nil && m.exited() {
		return fmt.Errorf("guest %s stopped while its disks were being read; retry: %w", m.Spec().VMID, err)
	}
	return err
}
