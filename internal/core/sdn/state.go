package sdn

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Keys in the store (the cluster's etcd) that only the API for editing networks reads.
const (
	RunningKey = Prefix + "running" // the JSON of Files, as they were last applied
	LockKey    = Prefix + "lock"    // the token of the lock
)

// State is the configuration with its pending changes. After an error of a method, discard it.
type State struct {
	Pending, Running Files
	// Applied is what Running resolves to.
	Applied Applied
	// Lock is the token that changes need, or "".
	Lock string
}

// CheckLock returns model.ErrBusy if the configuration is locked with another token.
func (s State) CheckLock(token string) error {
	if s.Lock != "" && s.Lock != token {
		return model.Errorf(model.ErrBusy, "invalid lock token provided! The SDN configuration is locked; "+
			"wait for its holder, or run 'sauh net unlock'")
	}
	return nil
}

// Edit changes the object id of kind k in the pending files. It refuses a change that adds a problem.
func (s *State) Edit(w Environment, k Kind, id string, edit func(*Files) error) error {
	p, found, err := s.change(w, &s.Pending, edit)
	if found {
		return p.refusal(k, id)
	}
	return err
}

func (s *State) change(w Environment, f *Files, edit func(*Files) error) (p Problem, found bool, err error) {
	_, before, err := Resolve(*f, s.Applied, w)
	if err != nil {
		return p, false, err
	}
	if err := edit(f); err != nil {
		return p, false, err
	}
	_, after, err := Resolve(*f, s.Applied, w)
	p, found = firstNew(before, after)
	return p, found, err
}

// Apply puts the pending files in force, unless they have problems.
func (s *State) Apply(w Environment) error {
	next, problems, err := Resolve(s.Pending, s.Applied, w)
	if err != nil {
		return err
	}
	if len(problems) > 0 {
		texts := make([]string, len(problems))
		for i, p := range problems {
			texts[i] = p.String()
		}
		return model.Errorf(model.ErrInvalid, "nothing was applied: %s",
			strings.Join(texts[:min(len(texts), maxListed)], "\n"))
	}
	s.Running, s.Applied = s.Pending, next
	return nil
}

// The states of an object with pending changes, as Proxmox VE names them.
const (
	StateNew     = "new"
	StateChanged = "changed"
	StateDeleted = "deleted"
)

// Comparison is an object as it runs and as it is configured. A section's ID is "" where the object does not exist.
type Comparison struct {
	Kind             Kind
	ID               string
	Running, Pending pveconf.Section
}

// State returns "" if the object has no pending changes.
func (c Comparison) State() string {
	switch {
	case c.Running.ID == "":
		return StateNew
	case c.Pending.ID == "":
		return StateDeleted
	case c.Running.Type != c.Pending.Type || len(c.Changed()) > 0:
		return StateChanged
	}
	return ""
}

// Changed returns the options that differ, with their pending values. A removed option has none.
func (c Comparison) Changed() Settings {
	running, changed := SettingsOf(c.Running), SettingsOf(c.Pending)
	for key := range running {
		changed[key] = slices.Clip(changed[key])
	}
	maps.DeleteFunc(changed, func(key string, values []string) bool { return slices.Equal(values, running[key]) })
	return changed
}

// Compare returns all objects of a kind, by ID.
func (s State) Compare(k Kind) ([]Comparison, error) {
	byID := map[string]Comparison{}
	running, err := s.Running.Sections(k)
	if err != nil {
		return nil, err
	}
	pending, err := s.Pending.Sections(k)
	for _, section := range running.Sections {
		byID[section.ID] = Comparison{Kind: k, ID: section.ID, Running: section}
	}
	for _, section := range pending.Sections {
		byID[section.ID] = Comparison{Kind: k, ID: section.ID, Running: byID[section.ID].Running, Pending: section}
	}
	return slices.SortedFunc(maps.Values(byID), func(a, b Comparison) int { return strings.Compare(a.ID, b.ID) }), err
}

// Changes returns the objects with pending changes.
func (s State) Changes() (out []Comparison, err error) {
	for _, k := range Kinds() {
		all, err := s.Compare(k)
		if err != nil {
			return nil, err
		}
		out = append(out, slices.DeleteFunc(all, func(c Comparison) bool { return c.State() == "" })...)
	}
	return out, nil
}

// Acquire locks the configuration with a token.
func (s *State) Acquire(token string, allowPending bool) error {
	if err := s.CheckLock(""); err != nil {
		return err
	}
	if changes, err := s.Changes(); !allowPending && (err != nil || len(changes) > 0) {
		return model.Errorf(model.ErrBusy,
			"configuration has pending changes; apply or roll them back, or set allow-pending")
	}
	s.Lock = token
	return nil
}
