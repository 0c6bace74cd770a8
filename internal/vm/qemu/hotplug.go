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
	"sauh.dev/sauh/internal/vm/qmp"
)

// releaseTimeout is how long a guest has to release a device: Linux needs under a second where KVM works, and some where every
// instruction is emulated.
const releaseTimeout = 10 * time.Second

// Change makes the device id of the machine, a disk, card, processor or module, as next has it, which is like p.Spec otherwise, and returns when it is. What the
// node has to have for it, an image or a tap, is there. Whoever calls lets nobody else change the machine meanwhile.
//
// Errors: *qmp.Error if QEMU refuses, and the machine is as it was; *HeldError if the guest does not release the device, which it may
// still do; model.ErrUnavailable if QEMU does not answer. Look finds out what became of the last two.
func (p *Process) Change(ctx context.Context, next Spec, id string) error {
	now := p.Spec()
	switch now.WayTo(next, id) {
	case Same:
		return nil
	case InPlace:
		return p.changeInPlace(ctx, now, next, id)
	case Exchange:
	case Restart:
		return model.Errorf(model.ErrInvalid, "%s cannot be changed while the guest is running", id)
	}
	if now.partsOf(id) != nil {
		if err := p.unplug(ctx, now, id); err != nil {
			return err
		}
		if err := p.keep(now.Without(id), ""); err != nil {
			return err
		}
	}
	if next.partsOf(id) == nil {
		return nil
	}
	return p.plug(ctx, now.Without(id), next, id)
}

func (p *Process) changeInPlace(ctx context.Context, now, next Spec, id string) error {
	if err := p.keep(next, id); err != nil {
		return err
	}
	if err := p.guardFirstLimit(ctx, now, next, id, func() error { return p.set(ctx, next, id) }); err != nil {
		if !refused(err) {
			return err
		}
		return errors.Join(err, p.set(ctx, now, id), p.keep(now, ""))
	}
	return p.keep(next, "")
}

// refused reports whether QEMU itself said no, so that it is known what the machine is.
func refused(err error) bool {
	var refusal *qmp.Error
	return errors.As(err, &refusal)
}

// plug adds the parts of a device. without is the machine as it is without it.
func (p *Process) plug(ctx context.Context, without, next Spec, id string) error {
	if err := p.keep(next, id); err != nil {
		return err
	}
	parts := next.partsOf(id)
	for i, part := range parts {
		err := p.do(ctx, part.Add())
		if err == nil {
			continue
		}
		if !refused(err) {
			return err
		}
		if undo := p.remove(ctx, parts[:i]); undo != nil {
			return errors.Join(err, undo)
		}
		return errors.Join(err, p.keep(without, ""))
	}
	configure := func() error { return p.apply(ctx, next.settingsOf(id)) }
	if err := p.guardFirstLimit(ctx, without, next, id, configure); err != nil {
		return err
	}
	return p.keep(next, "")
}

// unplug takes a device away, and what it was made of.
func (p *Process) unplug(ctx context.Context, s Spec, id string) error {
	return p.remove(ctx, s.partsOf(id))
}

// remove takes parts out, the last one first. One that is not there is no error.
func (p *Process) remove(ctx context.Context, parts []Part) error {
	for _, part := range slices.Backward(parts) {
		err := error(nil)
		if part.Kind == KindDevice {
			err = p.release(ctx, part)
		} else {
			err = p.drop(ctx, part)
		}
		if err != nil && !absent(err) {
			return err
		}
	}
	return nil
}

// dropTimeout is how long a device that has gone may hold what it was made of: QEMU frees it when all its threads have passed by.
const dropTimeout = 3 * time.Second

// drop takes out what a device was made of.
func (p *Process) drop(ctx context.Context, part Part) error {
	ctx, cancel := context.WithTimeout(ctx, dropTimeout)
	defer cancel()
	for {
		err := p.do(ctx, part.Remove())
		if err == nil || !strings.Contains(err.Error(), "in use") || !pause(ctx, 20*time.Millisecond) {
			return err
		}
	}
}

// pause returns false if ctx has ended.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// do executes a command that adds or removes a part.
func (p *Process) do(ctx context.Context, c Command) error {
	if c.Name == "blockdev-add" {
		return p.Plug(ctx, c.Name, c.Args)
	}
	return p.Execute(ctx, c.Name, c.Args, nil)
}

// absent reports whether QEMU says that there is no such thing.
func absent(err error) bool {
	var e *qmp.Error
	return errors.As(err, &e) && (e.Class == "DeviceNotFound" || strings.Contains(e.Desc, "not found") || strings.HasPrefix(e.Desc, "Failed to find node"))
}

// HeldError means that a guest was asked to release a device and has not done so. It may still do it, at any time.
type HeldError struct {
	ID string
	// Refused: the guest said no, and did not just say nothing.
	Refused bool
}

func (e *HeldError) Error() string {
	what := fmt.Sprintf("the guest did not release %s within %s", e.ID, releaseTimeout)
	if e.Refused {
		what = "the guest refused to release " + e.ID
	}
	return what + ": check whether the guest is using it; the device stays attached until the guest releases it or is stopped"
}

// Is makes errors.Is(err, model.ErrBusy) true.
func (e *HeldError) Is(target error) bool { return target == model.ErrBusy }

// release asks the guest to let go of a device, and waits until it has.
func (p *Process) release(ctx context.Context, device Part) error {
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	events := conn.Subscribe(ctx) // before the request, so that nothing falls between the two
	// A guest that was asked before is asked already.
	if err := p.do(ctx, device.Remove()); err != nil && !strings.Contains(err.Error(), "in the process of unplug") {
		return err
	}
	var again <-chan time.Time // nil for devices of whose end QEMU always tells
	if family, _, _ := pveconf.SplitIndex(device.ID()); family == "cpu" {
		tick := time.NewTicker(gonePace)
		defer tick.Stop()
		again = tick.C
	}
	for {
		select {
		case ev, ok := <-events:
			if !ok {
				if err := conn.Err(); err != nil {
					return p.explain(err)
				}
				return &HeldError{device.ID(), false}
			}
			switch released(ev, device.ID()) {
			case yes:
				return nil
			case no:
				return &HeldError{device.ID(), true}
			case nothing:
			}
		case <-again:
			if there, err := p.devices(ctx); err == nil && !slices.Contains(there, device.ID()) {
				return nil
			}
		}
	}
}

// gonePace is the time between two looks whether a processor is gone: without KVM QEMU does not tell.
const gonePace = 200 * time.Millisecond

// answer is what an event says to the question whether a device is released.
type answer int

const (
	nothing answer = iota
	yes
	no
)

// What a system tells by ACPI's method _OST of a request to release something.
const (
	ostEject      = 3    // what it is about
	ostInProgress = 0x84 // it goes on trying
)

func released(ev qmp.Event, id string) answer {
	var d struct {
		Device string `json:"device"`
		Info   struct {
			Device string `json:"device"`
			Source int    `json:"source"`
			Status int    `json:"status"`
		} `json:"info"`
	}
	if json.Unmarshal(ev.Data, &d) != nil {
		return nothing
	}
	switch refuses := d.Info.Source == ostEject && d.Info.Status != 0 && d.Info.Status != ostInProgress; {
	case ev.Name == "DEVICE_DELETED" && d.Device == id:
		return yes
	case ev.Name == "DEVICE_UNPLUG_GUEST_ERROR" && d.Device == id, ev.Name == "ACPI_DEVICE_OST" && d.Info.Device == id && refuses:
		return no
	}
	return nothing
}

// set gives a disk or card what can change while the guest has it. Doing it twice is doing it once.
func (p *Process) set(ctx context.Context, s Spec, id string) error {
	if d, ok := s.Disk(id); ok {
		change := p.reopen
		if d.CDROM {
			change = p.load
		}
		if err := change(ctx, d); err != nil {
			return err
		}
	}
	return p.apply(ctx, s.settingsOf(id))
}

// reopen opens a disk's image in another way. QEMU takes it only by the name by which it has the file, which may be a set's.
func (p *Process) reopen(ctx context.Context, d Disk) error {
	var there []struct {
		Name string `json:"node-name"`
		File string `json:"file"`
		Base string `json:"backing_file"`
	}
	if err := p.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &there); err != nil {
		return err
	}
	var options []Argument
	for _, part := range nodes(d) {
		options = append(options, part.Argument)
	}
	for _, n := range there {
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

// load puts the medium of d into its drive, whatever is there, and whether or not the guest has locked the tray.
func (p *Process) load(ctx context.Context, d Disk) error {
	err := p.apply(ctx, []Command{
		{"blockdev-open-tray", Argument{{"id", d.ID}, {"force", true}}}, {"blockdev-remove-medium", Argument{{"id", d.ID}}},
	})
	if err == nil {
		// The nodes of each medium have the same names.
		err = p.remove(ctx, []Part{{KindNode, Argument{{"node-name", d.node("file")}}}, {KindNode, Argument{{"node-name", d.Node()}}}})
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
		steps = slices.Insert(steps, 0, Command{"blockdev-insert-medium", Argument{{"id", d.ID}, {"node-name", d.Node()}}})
	}
	return p.apply(ctx, steps)
}

// Look compares the machine with the Spec and makes them agree: it ends or takes back what an agent that was killed had begun, and
// clears away what a device was made of that the guest released late. It plugs nothing in. Errors as Execute, and *HeldError.
func (p *Process) Look(ctx context.Context) error {
	there, err := p.devices(ctx)
	if err != nil {
		return err
	}
	s, changing := p.Spec(), p.underWay()
	now := s
	for _, id := range s.plugged() {
		if slices.Contains(there, id) {
			if id == changing {
				err = errors.Join(err, p.set(ctx, s, id))
			}
			continue
		}
		if gone := p.remove(ctx, now.partsOf(id)); gone != nil {
			err = errors.Join(err, gone)
			continue
		}
		now = now.Without(id)
	}
	err = errors.Join(err, p.endLimitPause(ctx))
	if err != nil || changing == "" && len(now.plugged()) == len(s.plugged()) {
		return err
	}
	return p.keep(now, "")
}

// Agrees reports whether the machine has all disks and cards of the Spec, and no change of one is half done. Errors as Execute.
func (p *Process) Agrees(ctx context.Context) (bool, error) {
	there, err := p.devices(ctx)
	missing := slices.ContainsFunc(p.Spec().plugged(), func(id string) bool { return !slices.Contains(there, id) })
	return p.underWay() == "" && !missing && !p.state().LimitPaused, err
}

// plugged are the disks, cards, processors and modules that are devices of the machine.
func (s Spec) plugged() []string {
	ids := s.pluggedSizes()
	for _, d := range s.Disks {
		ids = append(ids, d.ID)
	}
	for _, n := range s.NICs {
		ids = append(ids, n.ID)
	}
	return slices.DeleteFunc(ids, func(id string) bool {
		parts := s.partsOf(id)
		return len(parts) == 0 || parts[len(parts)-1].Kind != KindDevice // the firmware's variables
	})
}

// devices lists the machine's devices that have a name.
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

// apply executes commands, up to the first error.
func (p *Process) apply(ctx context.Context, commands []Command) error {
	for _, c := range commands {
		if err := p.Execute(ctx, c.Name, c.Args, nil); err != nil {
			return err
		}
	}
	return nil
}
