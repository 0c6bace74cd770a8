package pveconf

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// This file creates, deletes and rolls back snapshots in a configuration. Each change leaves the file as Proxmox VE
// writes it: the pending section first, then the others sorted by name, each with a blank line before it and sorted
// keys.

// The states of an incomplete snapshot.
const (
	SnapshotPrepare = "prepare"
	SnapshotDelete  = "delete"
)

// ValidateSnapshotName reports whether a snapshot can have that name.
func ValidateSnapshotName(name string) error {
	switch {
	case !configID.MatchString(name) || len(name) > 40:
		return model.Invalidf("snapname",
			"invalid snapshot name %q; use 2 to 40 letters, digits, '-' or '_', starting with a letter", name)
	case strings.EqualFold(name, pendingSection) || name == "current":
		return model.Invalidf("snapname", "%q is a reserved name; choose another name", name)
	}
	return nil
}

// Snapshot finds one snapshot by name. ok is false if there is none; an error as Snapshots.
func (g *Guest) Snapshot(name string) (s Snapshot, ok bool, err error) {
	all, err := g.Snapshots()
	if err != nil {
		return Snapshot{}, false, err
	}
	i := slices.IndexFunc(all, func(s Snapshot) bool { return s.Name == name })
	if i < 0 {
		return Snapshot{}, false, nil
	}
	return all[i], true, nil
}

// AddSnapshot adds a snapshot of the current configuration in the state SnapshotPrepare; CommitSnapshot completes it.
// It returns a *model.InvalidError for an invalid name, and model.ErrExists for a duplicate.
func (g *Guest) AddSnapshot(name string, made time.Time, description string) error {
	if err := ValidateSnapshotName(name); err != nil {
		return err
	}
	if g.section(name) >= 0 {
		return model.Errorf(model.ErrExists, "snapshot name '%s' already used", name)
	}
	conf := NewGuest(g.Kind())
	conf.copySettings(g)
	if description != "" {
		if err := conf.setDescription(description); err != nil {
			return err
		}
	}
	for key, value := range map[string]string{
		"snapstate": SnapshotPrepare, "snaptime": strconv.FormatInt(made.Unix(), 10),
	} {
		if err := conf.Set(key, value); err != nil {
			return err
		}
	}
	g.sections = append(g.sections, GuestSection{Name: name, head: "[" + name + "]\n", container: g.container})
	g.putSection(name, conf)
	return nil
}

// CommitSnapshot completes a prepared snapshot and makes it the parent of the current state.
func (g *Guest) CommitSnapshot(name string) error {
	if err := g.EditSnapshot(name, func(conf *Guest) error { conf.Delete("snapstate"); return nil }); err != nil {
		return err
	}
	return g.Set("parent", name)
}

// EditSnapshot changes a snapshot's configuration. It returns model.ErrNotFound if there is no such snapshot.
func (g *Guest) EditSnapshot(name string, f func(conf *Guest) error) error {
	s, ok, err := g.Snapshot(name)
	if err != nil {
		return err
	}
	if !ok {
		return NoSnapshot(name)
	}
	if err := f(s.Config); err != nil {
		return err
	}
	g.putSection(name, s.Config)
	return nil
}

// NoSnapshot returns the error for an unknown snapshot, with Proxmox VE's message.
func NoSnapshot(name string) error {
	return model.Errorf(model.ErrNotFound, "snapshot '%s' does not exist", name)
}

// RemoveSnapshot removes a snapshot and attaches its children to its parent.
func (g *Guest) RemoveSnapshot(name string) error {
	s, ok, err := g.Snapshot(name)
	if err != nil || !ok {
		return err
	}
	all, err := g.Snapshots()
	if err != nil {
		return err
	}
	for _, child := range all {
		if child.Parent == name {
			relink(child.Config, s.Parent)
			g.putSection(child.Name, child.Config)
		}
	}
	if g.Parent() == name {
		relink(g, s.Parent)
	}
	g.sections = slices.Delete(g.sections, g.section(name), g.section(name)+1)
	g.spaceSections()
	return nil
}

func relink(conf *Guest, parent string) {
	if parent == "" || conf.Set("parent", parent) != nil { // the name was already a valid parent
		conf.Delete("parent")
	}
}

// Rollback restores the configuration of a snapshot. It keeps the description and drops the pending changes. Current
// and pending disks that the snapshot lacks become unused[n]. It returns model.ErrNotFound if there is no such
// snapshot.
func (g *Guest) Rollback(name string) error {
	s, ok, err := g.Snapshot(name)
	if err != nil {
		return err
	}
	if !ok {
		return NoSnapshot(name)
	}
	before := g.Clone()
	g.lines = slices.DeleteFunc(g.lines, func(l line) bool {
		family, _, _ := SplitIndex(l.key)
		return !l.comment && family != "unused"
	})
	kept := g.Clone()
	g.copySettings(s.Config)
	g.sections = slices.DeleteFunc(g.sections, func(s GuestSection) bool { return s.Name == g.pendingName() })
	if err := g.Set("parent", name); err != nil {
		return err
	}
	had := volumesOf(before)
	if p, err := before.Pending(); err == nil {
		had = append(had, volumesOf(p.Set)...)
	}
	have := volumesOf(g)
	g.lines = slices.DeleteFunc(g.lines, func(l line) bool {
		return strings.HasPrefix(l.key, "unused") && slices.Contains(have, l.value)
	})
	for _, volume := range had {
		if !slices.Contains(have, volume) &&
			!slices.ContainsFunc(kept.Unused(), func(p Prop) bool { return p.Value == volume }) {
			if err := g.AddUnused(volume); err != nil {
				return err
			}
		}
	}
	g.sort()
	g.spaceSections()
	return nil
}

func volumesOf(g *Guest) (out []string) {
	for _, p := range g.OwnDisks() {
		out = append(out, p.Value)
	}
	return out
}

// OwnDisks lists the keys and volumes of the disks that snapshots and clones include. It omits CDs and host paths.
func (g *Guest) OwnDisks() []Prop {
	var out []Prop
	for _, d := range g.Drives() {
		if !d.CDROM {
			out = append(out, Prop{d.Key, d.Volume})
		}
	}
	if d, ok := g.EFIDisk(); ok {
		out = append(out, Prop{"efidisk0", d.Volume})
	}
	if d, ok := g.TPMState(); ok {
		out = append(out, Prop{"tpmstate0", d.Volume})
	}
	return slices.DeleteFunc(out, func(p Prop) bool {
		return strings.HasPrefix(p.Value, "/") || !strings.Contains(p.Value, ":")
	})
}

// ConfigForClone returns a copy of the configuration without its description, snapshots, unused volumes, template flag
// and operation state.
func (g *Guest) ConfigForClone() *Guest {
	like := NewGuest(g.Kind())
	like.copySettings(g)
	like.Delete("parent")
	like.Delete("template")
	return like
}

// AddUnused keeps a volume as the first free unused[n], unless it is one already.
func (g *Guest) AddUnused(volume string) error {
	if slices.ContainsFunc(g.Unused(), func(p Prop) bool { return p.Value == volume }) {
		return nil
	}
	for n := 0; ; n++ {
		key := "unused" + strconv.Itoa(n)
		if _, taken := g.Get(key); !taken {
			return g.Set(key, volume)
		}
	}
}

// DropUnused removes the unused[n] entry of a volume.
func (g *Guest) DropUnused(volume string) {
	for _, p := range g.Unused() {
		if p.Value == volume {
			g.Delete(p.Key)
		}
	}
}

// copySettings copies the keys that a snapshot keeps: the settings, but no unused volumes or operation state.
func (g *Guest) copySettings(from *Guest) {
	for _, l := range from.lines {
		family, _, _ := SplitIndex(l.key)
		switch {
		case l.key == "" || family == "unused":
		case slices.Contains([]string{
			"lock", "digest", "snapstate", "snaptime", "vmstate", "runningmachine", "runningcpu",
			"running-nets-host-mtu",
		}, l.key):
		default:
			g.lines = append(g.lines, line{key: l.key, value: l.value})
		}
	}
	g.sort()
}

// sort puts the description first and the keys in order. Raw lxc.* lines come last and keep their order, which matters.
func (g *Guest) sort() {
	g.lines = slices.DeleteFunc(g.lines, func(l line) bool { return l.key == "" && !l.comment })
	rank := func(l line) string {
		if isRawKey(l.key) {
			return "~"
		}
		return l.key // a comment's key is empty
	}
	slices.SortStableFunc(g.lines, func(a, b line) int { return cmp.Compare(rank(a), rank(b)) })
}

func (g *Guest) section(name string) int {
	return slices.IndexFunc(g.sections, func(s GuestSection) bool { return strings.EqualFold(s.Name, name) })
}

// putSection replaces the content of an existing section with conf.
func (g *Guest) putSection(name string, conf *Guest) {
	conf.sort()
	i := g.section(name)
	g.sections[i].Text = string(conf.Bytes())
	slices.SortStableFunc(g.sections, func(a, b GuestSection) int {
		return cmp.Or(cmp.Compare(rank(a.Name), rank(b.Name)), cmp.Compare(a.Name, b.Name))
	})
	g.spaceSections()
}

// rank sorts the pending section first, and sections such as [special:cloudinit] before snapshots.
func rank(section string) int {
	switch {
	case strings.EqualFold(section, pendingSection):
		return 0
	case strings.Contains(section, ":"):
		return 1
	}
	return 2
}

// spaceSections puts one blank line before each section.
func (g *Guest) spaceSections() {
	g.lines = slices.Clone(g.lines[:g.end()])
	if len(g.sections) == 0 {
		return
	}
	g.lines = append(g.lines, line{raw: "\n"})
	for i := range g.sections {
		text := strings.TrimRight(g.sections[i].Text, " \t\r\n")
		if text != "" {
			text += "\n"
		}
		if i < len(g.sections)-1 {
			text += "\n"
		}
		g.sections[i].Text = text
	}
}

// References reports whether the file references a volume anywhere: as a current, unused, pending or snapshot disk.
func (g *Guest) References(volume string) bool {
	for _, key := range g.Keys() {
		if value, _ := g.Get(key); referencesVolume(value, volume) {
			return true
		}
	}
	return slices.ContainsFunc(g.sections, func(s GuestSection) bool {
		for line := range strings.Lines(s.Text) {
			if _, value, ok := strings.Cut(line, ": "); ok && referencesVolume(strings.TrimSpace(value), volume) {
				return true
			}
		}
		return false
	})
}

// referencesVolume checks every option, because the volume can be in any position, with or without file= or volume=. A
// false match only prevents a deletion.
func referencesVolume(value, volume string) bool {
	for option := range strings.SplitSeq(value, ",") {
		if _, v, _ := strings.Cut(option, "="); SameVolume(option, volume) || SameVolume(v, volume) {
			return true
		}
	}
	return false
}

// OwnerOf returns the guest that owns a volume according to its name. ok is false if the name has no guest ID.
func OwnerOf(volume string) (id model.VMID, ok bool) {
	m := volumeOwner.FindStringSubmatch(volume)
	if m == nil {
		return 0, false
	}
	id, err := model.ParseVMID(m[1])
	return id, err == nil
}

var volumeOwner = regexp.MustCompile(`[:/](?:vm|base|subvol|basevol)-(\d+)-[^/]+$`)

var subvolume = regexp.MustCompile(`^(?:[^/:][^:]*)?:(?:.*/)?(?:sub|base)vol-\d+-[^/]+$`)

// UnlimitedSize is the room that an image gets in place of a subvolume without a limit. It is the default size in
// Proxmox VE's web UI.
const UnlimitedSize = 8 << 30

// IsSubvolume reports whether a volume is a directory tree, such as a ZFS file system, instead of an image.
func IsSubvolume(volume string) bool { return subvolume.MatchString(volume) }

// SameVolume reports whether two IDs denote the same volume. Proxmox VE prefixes a linked clone's name with its base:
// "tank:base-100-disk-0/vm-101-disk-0".
func SameVolume(a, b string) bool {
	return baseBefore.ReplaceAllString(a, "$1") == baseBefore.ReplaceAllString(b, "$1")
}

var baseBefore = regexp.MustCompile(`^([^:/]+:)(?:\d+/)?base(?:vol)?-[^/]+/`)

// KeptVolumes lists the volumes that snapshots and hibernation need: memory states and snapshot disks.
func (g *Guest) KeptVolumes() []string {
	var out []string
	keep := func(conf *Guest) {
		if volume, ok := conf.Get("vmstate"); ok {
			out = append(out, volume)
		}
	}
	keep(g)
	all, _ := g.Snapshots() // unreadable snapshots reference nothing
	for _, s := range all {
		keep(s.Config)
		out = append(out, volumesOf(s.Config)...)
	}
	return out
}
