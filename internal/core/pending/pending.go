// Package pending decides which configuration changes of a guest take effect immediately and which are pending. It
// writes changes to the [PENDING] section of the configuration, and moves them to the main section once they are in
// effect.
//
// It is pure and works only on configurations. internal/vm/qemu determines which changes a running VM supports, and
// internal/agent applies them.
//
// Invariants: the main section describes the running guest. No edit loses a volume: one that is no longer referenced
// becomes unused[n]. DESIGN.md describes the order in which configuration and VM are changed, and the recovery from a
// crash at each step. Start reading with [Stage] and [Apply].
package pending

import (
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Edit is a set of changes that are made atomically.
type Edit struct {
	Set    map[string]string
	Delete []string
	// Revert lists keys whose pending change is dropped.
	Revert []string
	// Force deletes the volumes of the disks in Delete, instead of keeping them as unused[n].
	Force bool
}

// Stage writes e to g: keys that do not affect the running guest go to the main section, and the others become pending.
// Setting a key to its current value leaves nothing pending. free lists the volumes that e asks to delete, and detached
// cloud-init volumes; g keeps them as unused[n] until they are deleted. The error is a *model.InvalidError that names
// the key, or model.ErrBusy if the protection option is set. g may be partly changed after an error.
func Stage(g *pveconf.Guest, e Edit) (free []string, err error) {
	before := volumesOf(g)
	p, err := g.Pending()
	if err != nil {
		return nil, err
	}
	for _, key := range e.Revert {
		dropPending(&p, pveconf.Canonical(key))
	}
	for _, key := range e.Delete {
		volume, err := stageDelete(g, &p, pveconf.Canonical(key), e.Force)
		if err != nil {
			return nil, err
		}
		free = append(free, volume...)
	}
	for _, key := range slices.Sorted(maps.Keys(e.Set)) {
		if err := stageSet(g, &p, pveconf.Canonical(key), e.Set[key]); err != nil {
			return nil, err
		}
	}
	if err := addToBootOrder(g, &p, e.Set); err != nil {
		return nil, err
	}
	g.SetPending(p)
	if free, err = keepVolumes(g, before, free); err != nil {
		return nil, err
	}
	return free, checkAttachedOnce(g, e.Set)
}

// immediate is Immediate for the guest's kind. A container reads all other keys at its start.
func immediate(g *pveconf.Guest, key string) bool {
	if g.Kind() != model.CT {
		return Immediate(key)
	}
	return isUnused(key) || slices.Contains(
		[]string{"description", "hookscript", "lock", "onboot", "protection", "startup", "tags"}, key)
}

// dropPending drops the pending change of a key.
func dropPending(p *pveconf.Pending, key string) {
	p.Set.Delete(key)
	p.Delete = slices.DeleteFunc(p.Delete, func(d pveconf.PendingDelete) bool { return d.Key == key })
}

func stageDelete(g *pveconf.Guest, p *pveconf.Pending, key string, force bool) (free []string, err error) {
	if !pveconf.KeysOf(g.Kind()).Known(key) {
		return nil, model.Invalidf(key, "no such option")
	}
	if isDrive(key) && g.Protection() {
		return nil, model.Errorf(model.ErrBusy,
			"can't remove drive '%s' - protection mode enabled; remove the protection option first", key)
	}
	if v, ok := volumeAt(g, key); ok && isUnused(key) {
		return []string{v.id}, nil // the key is removed after the volume is deleted
	}
	if v, ok := volumeAt(p.Set, key); ok && force {
		free = append(free, v.id)
	}
	dropPending(p, key)
	_, exists := g.Get(key)
	switch {
	case !exists:
	case immediate(g, key):
		g.Delete(key)
	default:
		p.Delete = append(p.Delete, pveconf.PendingDelete{Key: key, Force: force && isDrive(key)})
	}
	return free, nil
}

func stageSet(g *pveconf.Guest, p *pveconf.Pending, key, value string) error {
	if pveconf.KeysOf(g.Kind()).IsNone(key, value) {
		_, err := stageDelete(g, p, key, false) // a value that means "no device" references no volume
		return err
	}
	dropPending(p, key)
	if immediate(g, key) {
		return g.Set(key, value)
	}
	if now, ok := g.Get(key); ok && now == value {
		return nil
	}
	return p.Set.Set(key, value)
}

// Apply moves the pending changes of keys to the main section, skipping keys that have none. free lists the volumes
// whose deletion was requested, unless the protection option has been set since, and detached cloud-init volumes. g
// keeps them as unused[n].
func Apply(g *pveconf.Guest, keys ...string) (free []string, err error) {
	before := volumesOf(g)
	p, err := g.Pending()
	if err != nil {
		return nil, err
	}
	for _, d := range slices.Clone(p.Delete) {
		if !slices.Contains(keys, d.Key) {
			continue
		}
		if v, ok := volumeAt(g, d.Key); ok && d.Force && !g.Protection() {
			free = append(free, v.id)
		}
		g.Delete(d.Key)
		RemoveFromBootOrder(g, d.Key)
		dropPending(&p, d.Key)
	}
	for _, key := range p.Set.Keys() {
		if !slices.Contains(keys, key) {
			continue
		}
		value, _ := p.Set.Get(key)
		if err := g.Set(key, value); err != nil {
			return nil, err
		}
		dropPending(&p, key)
	}
	g.SetPending(p)
	return keepVolumes(g, before, free)
}

// Keys lists the keys with pending changes. Deletions come first, because a volume may move from one key to another.
func Keys(g *pveconf.Guest) ([]string, error) {
	p, err := g.Pending()
	if err != nil {
		return nil, err
	}
	var keys []string
	for _, d := range p.Delete {
		keys = append(keys, d.Key)
	}
	for _, key := range p.Set.Keys() {
		if !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// Merged returns a copy of g with all pending changes applied, as at the next start.
func Merged(g *pveconf.Guest) (*pveconf.Guest, error) {
	next := g.Clone()
	keys, err := Keys(next)
	if err == nil {
		_, err = Apply(next, keys...)
	}
	return next, err
}

// Row is a key with its current value and pending change.
type Row struct {
	Key   string
	Value string // current value, or ""
	// Pending is the pending value, or "".
	Pending string
	// Delete means that the key's deletion is pending. With Force, its volume is deleted too.
	Delete, Force bool
	// Why is the reason why the change cannot be applied to the running guest, or "" if the key applies only at the
	// start. Rows leaves it empty.
	Why string
}

// IsPending reports whether the row has a pending change.
func (r Row) IsPending() bool { return r.Pending != "" || r.Delete }

// Rows lists all keys of g: those of the main section in order, then those that are only pending.
func Rows(g *pveconf.Guest) ([]Row, error) {
	p, err := g.Pending()
	if err != nil {
		return nil, err
	}
	var rows []Row
	row := func(key string) *Row {
		i := slices.IndexFunc(rows, func(r Row) bool { return r.Key == key })
		if i < 0 {
			i, rows = len(rows), append(rows, Row{Key: key})
		}
		return &rows[i]
	}
	for _, key := range g.Keys() {
		row(key).Value, _ = g.Get(key)
	}
	for _, key := range p.Set.Keys() {
		row(key).Pending, _ = p.Set.Get(key)
	}
	for _, d := range p.Delete {
		r := row(d.Key)
		r.Delete, r.Force = true, d.Force
	}
	return rows, nil
}
