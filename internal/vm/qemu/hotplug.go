package qemu

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qmp"
)

// releaseTimeout is how long a guest has to release a device. Linux needs less than a second with KVM, and several
// seconds with TCG.
const releaseTimeout = 10 * time.Second

// Change changes the disk, NIC, vCPU or DIMM id to match next, and waits for the result. next must otherwise equal
// p.Spec, and any image or tap that the device needs must exist. The caller must serialize changes to the VM.
//
// It returns *qmp.Error if QEMU refuses, in which case the VM is unchanged; *DeviceNotReleasedError if the guest has
// not yet released the device; and model.ErrUnavailable if QEMU does not respond. After the last two, Reconcile
// determines the outcome.
func (p *Process) Change(ctx context.Context, next Spec, id string) error {
	now := p.Spec()
	switch now.ChangeMethod(next, id) {
	case NoChange:
		return nil
	case InPlace:
		return p.changeInPlace(ctx, now, next, id)
	case Replug:
	case Restart:
		return model.Errorf(model.ErrInvalid, "%s cannot be changed while the guest is running", id)
	}
	if now.partsOf(id) != nil {
		if err := p.unplug(ctx, now, id); err != nil {
			return err
		}
		if err := p.saveSpec(now.Without(id), ""); err != nil {
			return err
		}
	}
	if next.partsOf(id) == nil {
		return nil
	}
	return p.plug(ctx, now.Without(id), next, id)
}

func (p *Process) changeInPlace(ctx context.Context, now, next Spec, id string) error {
	if err := p.saveSpec(next, id); err != nil {
		return err
	}
	if err := p.pauseForFirstIOLimit(ctx, now, next, id, func() error {
		return p.applySettings(ctx, next, id)
	}); err != nil {
		if !isQMPError(err) {
			return err
		}
		return errors.Join(err, p.applySettings(ctx, now, id), p.saveSpec(now, ""))
	}
	return p.saveSpec(next, "")
}

// isQMPError reports whether QEMU rejected the command, in which case the VM's state is known.
func isQMPError(err error) bool {
	var refusal *qmp.Error
	return errors.As(err, &refusal)
}

// plug adds the parts of a device. before is the Spec before the change.
func (p *Process) plug(ctx context.Context, before, next Spec, id string) error {
	if err := p.saveSpec(next, id); err != nil {
		return err
	}
	parts := next.partsOf(id)
	for i, part := range parts {
		err := p.do(ctx, part.Add())
		if err == nil {
			continue
		}
		if !isQMPError(err) {
			return err
		}
		if undoErr := p.remove(ctx, parts[:i]); undoErr != nil {
			return errors.Join(err, undoErr)
		}
		return errors.Join(err, p.saveSpec(before, ""))
	}
	configure := func() error { return p.apply(ctx, next.settingsOf(id)) }
	if err := p.pauseForFirstIOLimit(ctx, before, next, id, configure); err != nil {
		return err
	}
	return p.saveSpec(next, "")
}

// unplug removes a device and its backends.
func (p *Process) unplug(ctx context.Context, s Spec, id string) error {
	return p.remove(ctx, s.partsOf(id))
}

// remove removes parts in reverse order. A missing part is not an error.
func (p *Process) remove(ctx context.Context, parts []Part) error {
	for _, part := range slices.Backward(parts) {
		err := error(nil)
		if part.Kind == KindDevice {
			err = p.requestUnplug(ctx, part)
		} else {
			err = p.removeBackend(ctx, part)
		}
		if err != nil && !isNotFound(err) {
			return err
		}
	}
	return nil
}

// removeBackendTimeout is how long a deleted device may keep its backends in use. QEMU frees it only after an RCU grace
// period.
const removeBackendTimeout = 3 * time.Second

// removeBackend removes a backend, retrying while it is in use.
func (p *Process) removeBackend(ctx context.Context, part Part) error {
	ctx, cancel := context.WithTimeout(ctx, removeBackendTimeout)
	defer cancel()
	for {
		err := p.do(ctx, part.Remove())
		if err == nil || !strings.Contains(err.Error(), "in use") || !wait.Sleep(ctx, 20*time.Millisecond) {
			return err
		}
	}
}

// do executes a command that adds or removes a part.
func (p *Process) do(ctx context.Context, c Command) error {
	if c.Name == "blockdev-add" {
		return p.Plug(ctx, c.Name, c.Args)
	}
	return p.Execute(ctx, c.Name, c.Args, nil)
}

// isNotFound reports whether err is QEMU's error for a missing device, object or node.
func isNotFound(err error) bool {
	var e *qmp.Error
	return errors.As(err, &e) && (e.Class == "DeviceNotFound" || strings.Contains(e.Desc, "not found") ||
		strings.HasPrefix(e.Desc, "Failed to find node"))
}

// DeviceNotReleasedError means that a guest was asked to release a device and has not done so. It may still do it, at
// any time.
type DeviceNotReleasedError struct {
	ID string
	// Refused is set if the guest rejected the request, rather than ignoring it.
	Refused bool
}

func (e *DeviceNotReleasedError) Error() string {
	what := fmt.Sprintf("the guest did not release %s within %s", e.ID, releaseTimeout)
	if e.Refused {
		what = "the guest refused to release " + e.ID
	}
	return what +
		": check whether the guest is using it; the device stays attached until the guest releases it or is stopped"
}

// Is makes errors.Is(err, model.ErrBusy) true.
func (e *DeviceNotReleasedError) Is(target error) bool { return target == model.ErrBusy }

// requestUnplug asks the guest to release a device, and waits until it has.
func (p *Process) requestUnplug(ctx context.Context, device Part) error {
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	events := conn.Subscribe(ctx) // before the request, so that no event is missed
	// It is not an error if an earlier request is still pending.
	if err := p.do(ctx, device.Remove()); err != nil && !strings.Contains(err.Error(), "in the process of unplug") {
		return err
	}
	var poll <-chan time.Time // nil for devices whose removal always causes an event
	if family, _, _ := pveconf.SplitIndex(device.ID()); family == "cpu" {
		tick := time.NewTicker(unplugPollInterval)
		defer tick.Stop()
		poll = tick.C
	}
	for {
		select {
		case ev, ok := <-events:
			if !ok {
				if err := conn.Err(); err != nil {
					return p.explain(err)
				}
				return &DeviceNotReleasedError{device.ID(), false}
			}
			switch unplugResultOf(ev, device.ID()) {
			case unplugDone:
				return nil
			case unplugRefused:
				return &DeviceNotReleasedError{device.ID(), true}
			case unplugUnknown:
			}
		case <-poll:
			if present, err := p.devices(ctx); err == nil && !slices.Contains(present, device.ID()) {
				return nil
			}
		}
	}
}

// unplugPollInterval is the interval at which a vCPU's removal is checked. Without KVM, QEMU sends no event for it.
const unplugPollInterval = 200 * time.Millisecond

// unplugResult is what an event implies about an unplug request.
type unplugResult int

const (
	unplugUnknown unplugResult = iota
	unplugDone
	unplugRefused
)

// Values that the guest reports with ACPI's _OST method.
const (
	ostEject      = 3    // source event: eject request
	ostInProgress = 0x84 // status: ejection in progress
)

func unplugResultOf(ev qmp.Event, id string) unplugResult {
	var d struct {
		Device string `json:"device"`
		Info   struct {
			Device string `json:"device"`
			Source int    `json:"source"`
			Status int    `json:"status"`
		} `json:"info"`
	}
	if json.Unmarshal(ev.Data, &d) != nil {
		return unplugUnknown
	}
	switch refuses := d.Info.Source == ostEject && d.Info.Status != 0 && d.Info.Status != ostInProgress; {
	case ev.Name == "DEVICE_DELETED" && d.Device == id:
		return unplugDone
	case ev.Name == "DEVICE_UNPLUG_GUEST_ERROR" && d.Device == id, ev.Name == "ACPI_DEVICE_OST" &&
		d.Info.Device == id && refuses:
		return unplugRefused
	}
	return unplugUnknown
}

// applySettings applies the settings of a disk or NIC that can change while it is attached. It is idempotent.
func (p *Process) applySettings(ctx context.Context, s Spec, id string) error {
	if d, ok := s.Disk(id); ok {
		change := p.reopen
		if d.CDROM {
			change = p.changeMedium
		}
		if err := change(ctx, d); err != nil {
			return err
		}
	}
	return p.apply(ctx, s.settingsOf(id))
}

// reopen reopens a disk's image with new options. QEMU requires the file's current name, which may be that of a
// descriptor set.
func (p *Process) reopen(ctx context.Context, d Disk) error {
	var open []struct {
		Name string `json:"node-name"`
		File string `json:"file"`
		Base string `json:"backing_file"`
	}
	if err := p.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &open); err != nil {
		return err
	}
	var options []Argument
	for _, part := range nodes(d) {
		options = append(options, part.Argument)
	}
	for _, n := range open {
		if n.Name == d.node("file") {
			options[0].set("filename", n.File)
		}
		if n.Name == options[1].text("node-name") && n.Base != "" { // QEMU reopens a linked clone only with its base
			base, err := p.backingNode(ctx, n.Name)
			if err != nil {
				return err
			}
			options[1] = append(options[1], Option{"backing", base})
		}
	}
	return p.Execute(ctx, "blockdev-reopen", map[string]any{"options": options}, nil)
}

// backingNode returns the name that QEMU has given to the backing image of a device's block node.
func (p *Process) backingNode(ctx context.Context, name string) (string, error) {
	type node struct {
		Name    string `json:"node-name"`
		Backing *node  `json:"backing"` // also the child of a filter
		File    *node  `json:"parent"`
	}
	var devices []*node
	if err := p.Execute(ctx, "query-blockstats", nil, &devices); err != nil {
		return "", err
	}
	for _, n := range devices {
		for ; n != nil; n = cmp.Or(n.Backing, n.File) {
			if n.Name == name && n.Backing != nil {
				return n.Backing.Name, nil
			}
		}
	}
	return "", model.Errorf(model.ErrNotFound, "QEMU reports no backing image for %s", name)
}

// changeMedium replaces the medium in a drive with that of d, even if the guest has locked the tray.
func (p *Process) changeMedium(ctx context.Context, d Disk) error {
	err := p.apply(ctx, []Command{
		{"blockdev-open-tray", Argument{{"id", d.ID}, {"force", true}}},
		{"blockdev-remove-medium", Argument{{"id", d.ID}}},
	})
	if err == nil {
		// The new medium reuses the node names of the old one.
		err = p.remove(ctx, []Part{
			{KindNode, Argument{{"node-name", d.node("file")}}}, {KindNode, Argument{{"node-name", d.Node()}}},
		})
	}
	if err != nil {
		return err
	}
	for _, part := range nodes(d) {
		if err := p.do(ctx, part.Add()); err != nil {
			return err
		}
	}
	steps := []Command{{"blockdev-close-tray", Argument{{"id", d.ID}}}}
	if !d.Empty() {
		steps = slices.Insert(steps, 0, Command{
			"blockdev-insert-medium", Argument{{"id", d.ID}, {"node-name", d.Node()}},
		})
	}
	return p.apply(ctx, steps)
}

// Reconcile makes the VM and its Spec agree. It finishes or rolls back a change that a killed agent (Sauh's per-node
// service) began, and removes the backends of devices that the guest released late. It never plugs a device. It returns
// *DeviceNotReleasedError or the errors of Execute.
func (p *Process) Reconcile(ctx context.Context) error {
	present, err := p.devices(ctx)
	if err != nil {
		return err
	}
	s, changing := p.Spec(), p.changingDevice()
	now := s
	for _, id := range s.deviceIDs() {
		if slices.Contains(present, id) {
			if id == changing {
				err = errors.Join(err, p.applySettings(ctx, s, id))
			}
			continue
		}
		if removeErr := p.remove(ctx, now.partsOf(id)); removeErr != nil {
			err = errors.Join(err, removeErr)
			continue
		}
		now = now.Without(id)
	}
	err = errors.Join(err, p.endLimitPause(ctx))
	if err != nil || changing == "" && len(now.deviceIDs()) == len(s.deviceIDs()) {
		return err
	}
	return p.saveSpec(now, "")
}

// MatchesSpec reports whether the VM has all devices of the Spec and no change is in progress. Errors are as for
// Execute.
func (p *Process) MatchesSpec(ctx context.Context) (bool, error) {
	present, err := p.devices(ctx)
	missing := slices.ContainsFunc(p.Spec().deviceIDs(), func(id string) bool { return !slices.Contains(present, id) })
	return p.changingDevice() == "" && !missing && !p.state().LimitPaused, err
}

// deviceIDs returns the IDs of the disks, NICs, vCPUs and DIMMs that are QEMU devices.
func (s Spec) deviceIDs() []string {
	ids := s.pluggedCPUsAndDIMMs()
	for _, d := range s.Disks {
		ids = append(ids, d.ID)
	}
	for _, n := range s.NICs {
		ids = append(ids, n.ID)
	}
	return slices.DeleteFunc(ids, func(id string) bool {
		parts := s.partsOf(id)
		return len(parts) == 0 || parts[len(parts)-1].Kind != KindDevice // such as the EFI disk
	})
}

// devices lists the VM's devices that have an ID.
func (p *Process) devices(ctx context.Context) ([]string, error) {
	var all []struct {
		Name string `json:"name"`
	}
	if err := p.Execute(ctx, "qom-list", map[string]string{"path": "/machine/peripheral"}, &all); err != nil {
		return nil, err
	}
	names := make([]string, len(all))
	for i, d := range all {
		names[i] = d.Name
	}
	return names, nil
}

// apply executes commands in order and stops at the first error.
func (p *Process) apply(ctx context.Context, commands []Command) error {
	for _, c := range commands {
		if err := p.Execute(ctx, c.Name, c.Args, nil); err != nil {
			return err
		}
	}
	return nil
}
