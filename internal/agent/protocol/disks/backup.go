package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// VMCapturer captures VMs for backups.
type VMCapturer struct {
	Disks *Service
	// Managed reports whether HA may recover a guest on another node.
	Managed func(model.VMID) bool
}

var _ capture.Capturer = VMCapturer{}

// Begin implements capture.Capturer.
func (v VMCapturer) Begin(ctx context.Context, r capture.Request) (*capture.Capture, error) {
	p, err := v.Disks.Guests.Process(r.ID)
	if err != nil {
		return nil, err
	}
	c := &capture.Capture{
		Exports: map[string]backup.Export{},
		Confirm: v.ConfirmIdle(r.ID),
		End:     func(context.Context, bool) error { return nil },
	}
	var live []disk
	for _, b := range r.Config.BackupDisks() {
		if d := (disk{b.Key, b.Volume}); p != nil && (machine{p}).writes(d) {
			live = append(live, d)
			continue
		}
		e, err := v.ExportIdle(ctx, r.ID, b.Disk)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", b.Key, err)
		}
		add(c, backup.Disk{Device: b.Device, Size: int64(len(e.Data))}, e)
	}
	if r.Config.Suspended() != nil {
		r.Logf("NOTE: the guest is hibernated and its memory is not included; a restored guest boots as after a " +
			"power loss")
	}
	if len(live) == 0 {
		return c, nil
	}
	if err := v.addLive(ctx, c, machine{p}, live, r); err != nil {
		return nil, err
	}
	return c, nil
}

func add(c *capture.Capture, d backup.Disk, e backup.Export) {
	c.Disks, c.Exports[d.Device] = append(c.Disks, d), e
}

func (v VMCapturer) addLive(ctx context.Context, c *capture.Capture, m machine, all []disk, r capture.Request) error {
	in, err := v.Disks.captureLive(ctx, m, all, r)
	if err != nil {
		return err
	}
	for _, d := range all {
		device := pveconf.BackupDevice(d.key)
		if d.key == tpmState {
			add(c, backup.Disk{Device: device, Size: int64(len(in.tpm))}, backup.Export{Data: in.tpm})
			continue
		}
		saved, e, err := in.Export(in.index[d.key], device)
		if err != nil {
			return errors.Join(err, in.end(ctx, false))
		}
		add(c, saved, e)
	}
	// no confirmation is needed: no other node starts the guest while this QEMU still responds
	c.Confirm, c.End = nil, in.end
	c.Check = func(ctx context.Context, err error) error { return in.explain(ctx, m, err) }
	return nil
}

// ExportIdle exports a disk or a mount point that nothing writes. After reading it, call the function that ConfirmIdle
// returns.
func (v VMCapturer) ExportIdle(ctx context.Context, id model.VMID, d pveconf.Disk) (e backup.Export, err error) {
	// Take no image lock for an HA-managed guest: if this node hung, the lock would keep the guest from starting
	// elsewhere.
	e = backup.Export{Path: d.Volume, Format: cmp.Or(d.Format, string(storage.Raw)), NoLock: v.Managed(id)}
	if !strings.HasPrefix(d.Volume, "/") {
		var format storage.Format
		if e.Path, format, err = v.Disks.file(ctx, d.Volume); err != nil {
			return e, err
		}
		e.Format = string(format)
	}
	if d.Key == tpmState && e.Format == string(storage.Raw) && strings.HasPrefix(e.Path, "/") {
		state, err := readTPM(ctx, e.Path)
		return backup.Export{Data: state}, err
	}
	return e, nil
}

// ConfirmIdle returns capture.Capture.Confirm for a stopped guest. It rejects the backup if the guest was recovered on
// another node meanwhile, because it may have been started. For an HA resource it requires quorum.
func (v VMCapturer) ConfirmIdle(id model.VMID) func(context.Context) error {
	wasManaged := v.Managed(id)
	return func(ctx context.Context) error {
		_, err := v.Disks.Files.Read(ctx, id)
		if errors.Is(err, model.ErrNotFound) || err != nil && (wasManaged || v.Managed(id)) {
			return fmt.Errorf("guest %s may have been started on another node during the backup; repeat it: %w",
				id, err)
		}
		return nil
	}
}

// Release implements capture.Capturer.
func (v VMCapturer) Release(ctx context.Context, id model.VMID) error {
	p, err := v.Disks.Guests.Process(id)
	if err != nil {
		return err
	}
	return v.Disks.releaseCapture(ctx, id, p, func(format string, args ...any) { backup.Logf(ctx, format, args...) })
}

// undoBackup removes the lock of a backup that was interrupted. The caller has already released the capture of a VM.
func (s *Service) undoBackup(ctx context.Context, id model.VMID, conf *pveconf.Guest, p Process) error {
	if p != nil && p.Spec().Paused && !conf.Freeze() { // a backup in stop mode starts the VM paused
		status, err := machine{p}.statusWithTimeout(ctx)
		if status == "prelaunch" {
			err = machine{p}.resume(ctx)
		}
		if err != nil {
			return err
		}
	}
	if conf.Kind() == model.CT && s.ReleaseContainer != nil {
		if err := s.ReleaseContainer(ctx, id); err != nil {
			return err
		}
	}
	return s.UnlockAfterBackup(ctx, id)
}
