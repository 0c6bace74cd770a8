package diskadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// LeftBehind implements api.GuestReattach.
func (g *Service) LeftBehind(ctx context.Context, id model.VMID) ([]api.Reattachment, error) {
	p, err := g.newReattachPlan(id)
	if err != nil {
		return nil, err
	}
	return p.addAll(ctx), nil
}

// Reattach implements api.GuestReattach.
func (g *Service) Reattach(ctx context.Context, id model.VMID, r api.ReattachRequest) ([]api.Reattachment, error) {
	if err := g.Files.CheckWritable(id, g.Quorate()); err != nil {
		return nil, err
	}
	unlock, err := g.Tasks.Locks.TryLock(id, guest.LockConfig)
	if err != nil {
		return nil, err
	}
	defer unlock()
	g.Tasks.AwaitCache(ctx)
	defer g.Tasks.AwaitCache(ctx)
	p, err := g.newReattachPlan(id)
	if err != nil {
		return nil, err
	}
	p.lines = slices.DeleteFunc(p.lines, func(l state.LeftLine) bool {
		return r.Only != "" && r.Only != l.Key && r.Only != l.Volume()
	})
	switch {
	case len(p.lines) == 0:
		return nil, model.Errorf(model.ErrInvalid, "no recovery of guest %s has left %s behind", id,
			cmp.Or(r.Only, "anything"))
	case r.Discard:
		return p.discard(ctx, r.Allow)
	}
	return p.apply(ctx, r.Allow)
}

// reattachPlan decides under which keys a guest gets back the disks and CDs that an HA recovery has removed from its
// configuration, because the new node lacked their volumes. A line is one such configuration entry.
type reattachPlan struct {
	*Service
	guest    state.Guest
	storages storages.Set
	lines    []state.LeftLine
	// set is the edit for the lines that were added so far.
	set map[string]string
}

func (g *Service) newReattachPlan(id model.VMID) (*reattachPlan, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	set, err := g.Storages.Cached()
	lines := slices.DeleteFunc(state.LeftLines(g.Files.Cache.Snapshot(), id), func(l state.LeftLine) bool {
		return l.AttachedIn(f.Config, g.Node, set.All) // reattached by a manual edit; the record is about to be updated
	})
	return &reattachPlan{Service: g, guest: f, storages: set, lines: lines, set: map[string]string{}}, err
}

// addAll plans each line, and returns them in the same order.
func (p *reattachPlan) addAll(ctx context.Context) []api.Reattachment {
	out := make([]api.Reattachment, len(p.lines))
	for i, l := range p.lines {
		out[i] = api.Reattachment{Node: l.Node, Key: l.Key, Volume: l.Volume()}
		var err error
		if out[i].As, out[i].Note, err = p.add(ctx, l); err != nil {
			out[i].Blocked = err.Error()
		}
	}
	return out
}

// add puts a line into the edit, as an unused volume if it cannot have its key.
func (p *reattachPlan) add(ctx context.Context, l state.LeftLine) (key, note string, err error) {
	if err := p.checkVolume(ctx, l); err != nil {
		return "", "", err
	}
	switch {
	case l.Key == "vmstate":
		note = "the saved memory no longer matches the disks"
	case p.isKeyTaken(l.Key, l.IsCD()):
		note = l.Key + " is in use"
	default:
		err := p.Editor.CheckEdit(ctx, p.guest.ID, singleKeyEdit(l.Key, l.Value))
		if err == nil {
			p.set[l.Key] = l.Value
			return l.Key, "", nil
		}
		if !recoverable.IsRefusal(err) {
			return "", "", err
		}
		note = "as " + l.Key + ", " + err.Error()
	}
	if _, onStorage := state.VolumeStorage(l.Volume()); l.IsCD() || !onStorage || p.isForeign(l) {
		return "", "", fmt.Errorf("%s; change that, or drop this line with --discard", note)
	}
	for n := 0; key == "" || p.isKeyTaken(key, false); n++ {
		key = "unused" + strconv.Itoa(n)
	}
	p.set[key] = l.Volume()
	return key, note, nil
}

func (p *reattachPlan) isForeign(l state.LeftLine) bool {
	owner, named := pveconf.OwnerOf(l.Volume())
	return named && owner != p.guest.ID
}

// isKeyTaken reports whether a key has a value now, in a pending change or in the plan. A CD may go into an empty
// drive.
func (p *reattachPlan) isKeyTaken(key string, cd bool) bool {
	values := []string{p.set[key], p.guest.Config.Values()[key]}
	if changes, err := p.guest.Config.Pending(); err == nil {
		values = append(values, changes.Set.Values()[key])
	}
	return slices.ContainsFunc(values, func(v string) bool { return v != "" && (!cd || state.LeftVolume(v) != "none") })
}

// checkVolume returns an error if the guest cannot use the volume of a line on this node.
func (p *reattachPlan) checkVolume(ctx context.Context, l state.LeftLine) error {
	volume := l.Volume()
	if l.IsCD() {
		err := p.storages.CheckCD(ctx, volume)
		switch {
		case err == nil:
			return nil
		case l.Node == p.Node || p.storages.LocalReason([]pveconf.Disk{{Volume: volume}}) == "":
			return fmt.Errorf("%w; restore the image, or drop this line with --discard", err)
		}
		return fmt.Errorf("node %s does not have this image; upload it there, or %s", p.Node, p.migrateHint(l.Node))
	}
	if !l.IsOn(p.Node, p.storages.All) {
		return fmt.Errorf("only node %s has it; %s", l.Node, p.migrateHint(l.Node))
	}
	if _, onStorage := state.VolumeStorage(volume); !onStorage {
		return nil
	}
	if user := p.Storages.UserOf(volume, p.guest.ID); user != "" {
		return fmt.Errorf("it is in use as %s; detach it there, or drop this line with --discard", user)
	}
	held, err := p.storages.Holds(ctx, volume)
	if err == nil && !held {
		err = errors.New("it no longer exists; drop this line with --discard")
	}
	return err
}

// migrateHint tells the user how to bring the guest to a node.
func (p *reattachPlan) migrateHint(node string) string {
	migrate := fmt.Sprintf("%s migrate %s --to %s", p.guest.Kind().Command(), p.guest.ID, node)
	switch {
	case p.Processes.Get(p.guest.ID) == nil:
	case p.guest.Kind() == model.CT:
		migrate += " --restart"
	default:
		migrate += " --online"
	}
	if !p.Online(node) {
		return fmt.Sprintf("start node %s, which is offline, and then run `%s`", node, migrate)
	}
	return "first run `" + migrate + "`"
}

func (p *reattachPlan) apply(ctx context.Context, allow func(map[string]string) error) ([]api.Reattachment, error) {
	id, out := p.guest.ID, p.addAll(ctx)
	if len(p.set) == 0 {
		var reasons []string
		for _, r := range out {
			reasons = append(reasons, fmt.Sprintf("cannot reattach %s (%s): %s", r.Key, r.Volume, r.Blocked))
		}
		return nil, model.Errorf(model.ErrBusy, "%s", strings.Join(reasons, "; "))
	}
	if err := allow(p.set); err != nil {
		return nil, err
	}
	edit := api.GuestEdit{Set: p.set, Digest: pveconf.Digest(p.guest.Raw)}
	editErr := p.Editor.EditLocked(ctx, id, edit, func(format string, args ...any) {
		p.Log.Info("reattach: "+fmt.Sprintf(format, args...), "vmid", id)
	})
	conf, err := state.ReadGuest(ctx, p.Store, p.Node, id) // a failed hotplug may have saved a part of the edit
	if err != nil {
		return nil, errors.Join(editErr, err)
	}
	pendingKeys, _ := pending.Keys(conf) // cannot fail, because the editor has just parsed them
	var attached []state.LeftLine
	for i, l := range p.lines {
		if l.AttachedIn(conf, p.Node, p.storages.All) {
			attached = append(attached, l)
		}
		if slices.Contains(pendingKeys, out[i].As) {
			out[i].Note = "the change is pending until the next start"
		}
	}
	return out, errors.Join(editErr, state.ForgetLeft(ctx, p.Store, id, attached))
}

func (p *reattachPlan) discard(ctx context.Context, allow func(map[string]string) error) ([]api.Reattachment, error) {
	var out []api.Reattachment
	for _, l := range p.lines {
		r, equivalent := api.Reattachment{
			Node: l.Node, Key: l.Key, Volume: l.Volume(),
		}, map[string]string{"unused0": ""}
		if l.IsCD() {
			equivalent = map[string]string{l.Key: state.EmptyDrive}
		} else if state.OwnsVolume(p.guest.ID, r.Volume) {
			node := l.Node
			if l.IsOn(p.Node, p.storages.All) {
				node = p.Node
			} else if !p.Online(node) {
				// when that node returns, only the store's record of the left-behind disks keeps it from deleting the
				// volume
				return nil, model.Errorf(model.ErrBusy, "node %s, which has %s, is offline; start it first, or run "+
					"`sauh cluster remove %[1]s --force` if it will not return", node, r.Volume)
			}
			r.Note = fmt.Sprintf("the volume is kept; to delete it, run `sauh storage free %s --node %s`",
				r.Volume, node)
		}
		if err := allow(equivalent); err != nil {
			return nil, err
		}
		out = append(out, r)
	}
	return out, state.ForgetLeft(ctx, p.Store, p.guest.ID, p.lines)
}
