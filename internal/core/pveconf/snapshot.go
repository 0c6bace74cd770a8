package pveconf

import (
	"errors"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Snapshot is one section of a guest's tree of snapshots.
type Snapshot struct {
	Name   string
	Parent string    // "" for the first one
	Time   time.Time // creation time, UTC
	// VMState is the volume with the guest's memory, "" if only its disks were kept.
	VMState string
	// State is "prepare" or "delete" while the snapshot is being created or deleted, and "" otherwise.
	State  string
	Config *Guest // the saved configuration, including the keys for the fields above
}

// Pending holds the changes that take effect at the guest's next start.
type Pending struct {
	Set    *Guest
	Delete []PendingDelete
}

// PendingDelete is a key that is deleted at the next start.
type PendingDelete struct {
	Key   string
	Force bool // also delete a disk's volume
}

const pendingSection = "PENDING"

// pendingName is the name of the section with the pending changes.
func (g *Guest) pendingName() string {
	if g.container {
		return "pve:pending"
	}
	return pendingSection
}

// Snapshots parses the snapshots in file order. Errors are *model.InvalidError with the line number. ParseGuest does
// not parse them, so that an invalid old snapshot cannot prevent a start.
func (g *Guest) Snapshots() ([]Snapshot, error) {
	var out []Snapshot
	for _, s := range g.sections {
		if strings.EqualFold(s.Name, pendingSection) || strings.Contains(s.Name, ":") { // such as [special:cloudinit]
			continue
		}
		conf, err := s.Config()
		if err != nil {
			return nil, err
		}
		out = append(out, Snapshot{
			Name: s.Name, Parent: conf.Parent(), Time: time.Unix(conf.number("snaptime", 0), 0).UTC(),
			VMState: conf.value("vmstate", ""), State: conf.value("snapstate", ""), Config: conf,
		})
	}
	return out, nil
}

// Pending parses the pending changes. Errors are as for Snapshots.
func (g *Guest) Pending() (Pending, error) {
	i := slices.IndexFunc(g.sections, func(s GuestSection) bool { return strings.EqualFold(s.Name, g.pendingName()) })
	if i < 0 {
		return Pending{Set: NewGuest(g.Kind())}, nil
	}
	parsed := g.parsedPending.get(g.sections[i:i+1], func() sectionConfig {
		conf, err := g.sections[i].Config()
		if err == nil {
			conf.Drives() // fills the cache of parsed drives, which clones inherit
		}
		return sectionConfig{conf, err}
	})
	if parsed.err != nil {
		return Pending{}, parsed.err
	}
	conf := parsed.conf.Clone()
	p := Pending{Set: conf}
	if at := conf.find("delete"); at >= 0 {
		for _, key := range SplitList(conf.lines[at].value) {
			name, force := strings.CutPrefix(key, "!")
			if !KeysOf(g.Kind()).Known(name) {
				return Pending{}, &model.InvalidError{
					Param: "delete", Line: conf.lines[at].number,
					Msg: quote(name) + " is not a guest configuration option",
				}
			}
			p.Delete = append(p.Delete, PendingDelete{Canonical(name), force})
		}
		conf.Delete("delete")
	}
	return p, nil
}

// Config reads the lines of a section as a guest's configuration. Errors name the line of the file.
func (s GuestSection) Config() (*Guest, error) {
	conf := &Guest{container: s.container}
	for i, raw := range strings.SplitAfter(s.Text, "\n") {
		if err := conf.parseLine(raw, s.line+i+1); err != nil {
			if inv, ok := errors.AsType[*model.InvalidError](err); ok {
				return nil, &model.InvalidError{Param: "[" + s.Name + "] " + inv.Param, Line: inv.Line, Msg: inv.Msg}
			}
			return nil, err
		}
	}
	return conf, nil
}
