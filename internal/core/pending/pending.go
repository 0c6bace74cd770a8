// Package pending decides what a change of a guest's configuration does now and what waits for its next start: it writes
// changes into the section [PENDING] of the guest's file, and moves them up when they hold.
//
// It is pure: it knows files, not machines. What of a change a machine that runs can take is found out by internal/vm/qemu, and
// internal/agent carries it out.
//
// Invariants: the upper part of a file says what the machine has that runs; no edit forgets a volume, for what no key names
// any more becomes unused[n]. DESIGN.md beside this file tells the order in which file and machine are changed, and what each
// crash in between leaves. Start reading with [Note] and [Apply].
package pending

import (
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Edit is what somebody wants changed at one stroke.
type Edit struct {
	Set    map[string]string
	Delete []string
	// Revert are keys whose waiting change is to be forgotten.
	Revert []string
	// Force deletes the volumes of the disks in Delete, instead of keeping them as unused[n].
	Force bool
}

// Note writes e into g: what has no side in the machine into the upper part, the rest into the section of what waits. A
// value that is there already waits for nothing. free are volumes whose deletion e asks for, and those that Apply would free; g names them as unused[n] until they
// are gone. The error is a *model.InvalidError with the key, or model.ErrBusy for a protected guest; g may have changed then.
func Note(g *pveconf.Guest, e Edit) (free []string, err error) {
	before := volumesOf(g)
	p, err := g.Pending()
	if err != nil {
		return nil, err
	}
	for _, key := range e.Revert {
		forget(&p, pveconf.Canonical(key))
	}
	for _, key := range e.Delete {
		volume, err := noteDelete(g, &p, pveconf.Canonical(key), e.Force)
		if err != nil {
			return nil, err
		}
		free = append(free, volume...)
	}
	for _, key := range slices.Sorted(maps.Keys(e.Set)) {
		if err := noteSet(g, &p, pveconf.Canonical(key), e.Set[key]); err != nil {
			return nil, err
		}
	}
	if err := joinBootOrder(g, &p, e.Set); err != nil {
		return nil, err
	}
	g.SetPending(p)
	if free, err = keepVolumes(g, before, free); err != nil {
		return nil, err
	}
	return free, oneDiskEach(g, e.Set)
}

// atOnce is AtOnce for the guest's kind. A container reads all other keys at its start.
func atOnce(g *pveconf.Guest, key string) bool {
	if g.Kind() != model.CT {
		return AtOnce(key)
	}
	return isUnused(key) || slices.Contains(
		[]string{"description", "hookscript", "lock", "onboot", "protection", "startup", "tags"}, key)
}

// forget takes a key out of what waits.
func forget(p *pveconf.Pending, key string) {
	p.Set.Delete(key)
	p.Delete = slices.DeleteFunc(p.Delete, func(d pveconf.PendingDelete) bool { return d.Key == key })
}

func noteDelete(g *pveconf.Guest, p *pveconf.Pending, key string, force bool) (free []string, err error) {
	if !pveconf.KeysOf(g.Kind()).Known(key) {
		return nil, model.Invalidf(key, "no such option")
	}
	if isDrive(key) && g.Protection() {
		return nil, model.Errorf(model.ErrBusy,
			"can't remove drive '%s' - protection mode enabled; remove the protection option first", key)
	}
	if v, ok := volumeAt(g, key); ok && isUnused(key) {
		return []string{v.id}, nil // the key goes after the volume
	}
	if v, ok := volumeAt(p.Set, key); ok && force {
		free = append(free, v.id)
	}
	forget(p, key)
	_, there := g.Get(key)
	switch {
	case !there:
	case atOnce(g, key):
		g.Delete(key)
	default:
		p.Delete = append(p.Delete, pveconf.PendingDelete{Key: key, Force: force && isDrive(key)})
	}
	return free, nil
}

func noteSet(g *pveconf.Guest, p *pveconf.Pending, key, value string) error {
	if pveconf.KeysOf(g.Kind()).IsNone(key, value) {
		_, err := noteDelete(g, p, key, false) // no volume has such a value
		return err
	}
	forget(p, key)
	if atOnce(g, key) {
		return g.Set(key, value)
	}
	if now, ok := g.Get(key); ok && now == value {
		return nil
	}
	return p.Set.Set(key, value)
}

// Apply moves what waits for the given keys into the upper part; a key for which nothing waits is passed over. free are
// volumes whose deletion was asked for, unless the guest is protected by now, and those that are made anew where they are needed; g names them as unused[n].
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
		LeaveBootOrder(g, d.Key)
		forget(&p, d.Key)
	}
	for _, key := range p.Set.Keys() {
		if !slices.Contains(keys, key) {
			continue
		}
		value, _ := p.Set.Get(key)
		if err := g.Set(key, value); err != nil {
			return nil, err
		}
		forget(&p, key)
	}
	g.SetPending(p)
	return keepVolumes(g, before, free)
}

// Keys lists the keys for which something waits, those to be deleted first: a volume may go from one disk to another.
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

// Merged is g as it will be after the next start, without anything that waits. It is a new one.
func Merged(g *pveconf.Guest) (*pveconf.Guest, error) {
	next := g.Clone()
	keys, err := Keys(next)
	if err == nil {
		_, err = Apply(next, keys...)
	}
	return next, err
}

// Row is one key and what waits for it.
type Row struct {
	Key   string
	Value string // of the machine that runs, "" without one
	// Pending is the value from the next start on, "" if none waits.
	Pending string
	// Delete: the key goes at the next start, Force with its volume.
	Delete, Force bool
	// Why the machine that runs does not take it now, "" where the key is for the start alone. Rows does not know.
	Why string
}

// Waits reports whether the row says more than the present.
func (r Row) Waits() bool { return r.Pending != "" || r.Delete }

// Rows lists all keys of g, first those of its upper part in their order, then those that only wait.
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
