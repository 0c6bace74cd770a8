package audit

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// MaxChangeBytes bounds the text of the changes in one entry.
const MaxChangeBytes = 16 << 10

// Write is one write of a transaction. A nil value means that the key does not exist.
type Write struct {
	Key      string
	Old, New []byte
}

// Compare returns what a transaction of by changes. Only keys for which [FileOf] is true may be written.
func Compare(writes []Write, by Actor) (subjects []Subject) {
	// A guest moves when its configuration is deleted under one node's path and created under another's.
	left, arrives := map[model.VMID]Write{}, map[model.VMID]bool{}
	for _, w := range writes {
		if _, id, isGuest := model.ParseGuestConfigKey(w.Key); isGuest && w.New == nil {
			left[id] = w
		} else if isGuest && w.Old == nil {
			arrives[id] = true
		}
	}
	for _, w := range writes {
		file, _ := FileOf(w.Key)
		node, id, isGuest := model.ParseGuestConfigKey(w.Key)
		from, hasLeft := left[id]
		moves := isGuest && hasLeft && arrives[id]
		if moves && w.New == nil || file == "priv/tfa.cfg" && by.User == "" { // a login records the used code there
			continue
		}
		if moves {
			w.Old = from.Old
		}
		before, after := parse(w.Key, w.Old), parse(w.Key, w.New)
		if moves {
			oldNode, _, _ := model.ParseGuestConfigKey(from.Key)
			before.open("")
			before.add("node", oldNode, always)
			after.open("")
			after.add("node", node, always)
		}
		for _, s := range compare(file, before, after) {
			if s.VMID = guestOf(w, s, before, after); !isGuest || summarize(&s, by) {
				subjects = append(subjects, s)
			}
		}
	}
	return subjects
}

// CompareResponses returns the differences between two responses of the API that show a node's settings.
func CompareResponses(name string, before, after map[string]any) []Subject {
	return compare(name, parseResponse(before), parseResponse(after))
}

// summarize removes the bookkeeping of tasks from a change of a guest, and reports whether anything is left.
func summarize(s *Subject, by Actor) bool {
	isSnapshot := s.Section != "" && s.Section != "[PENDING]"
	if isSnapshot && s.Action != Changed { // a copy of the configuration
		s.Changes = nil
	}
	if by.Task != "" || by.User == "" {
		s.Changes = slices.DeleteFunc(s.Changes, func(c Change) bool { return c.Key == "lock" || c.Key == "snapstate" })
	}
	return s.Action != Changed || len(s.Changes) > 0
}

var guestSection = regexp.MustCompile(`^(?:(?:vm|ct): (\d+)|local: (\d+)-\d+|acl: /vms/(\d+))$`)

// guestOf returns the guest that a subject is about, or 0.
func guestOf(w Write, s Subject, before, after document) model.VMID {
	if _, id, isGuest := model.ParseGuestConfigKey(w.Key); isGuest {
		return id
	}
	text := ""
	if m := guestSection.FindStringSubmatch(s.Section); m != nil &&
		matches(s.File, "ha/resources.cfg replication.cfg user.cfg") {
		text = m[1] + m[2] + m[3]
	}
	if strings.HasPrefix(w.Key, sdn.ForwardPrefix) {
		for _, field := range slices.Concat(before.settings[""], after.settings[""]) {
			if field.key == "vmid" {
				text = field.value
			}
		}
	}
	if id, err := model.ParseVMID(text); err == nil {
		return id
	}
	return firewallGuest(s.File)
}

func compare(file string, before, after document) (subjects []Subject) {
	for _, header := range after.headers {
		old, existed := before.settings[header]
		changes := compareSettings(old, after.settings[header])
		if !existed {
			subjects = append(subjects, Subject{File: file, Section: header, Action: Created, Changes: changes})
		} else if len(changes) > 0 {
			subjects = append(subjects, Subject{File: file, Section: header, Action: Changed, Changes: changes})
		}
	}
	for _, header := range before.headers {
		if _, exists := after.settings[header]; !exists {
			changes := compareSettings(before.settings[header], nil)
			subjects = append(subjects, Subject{File: file, Section: header, Action: Deleted, Changes: changes})
		}
	}
	return subjects
}

func compareSettings(before, after []setting) (changes []Change) {
	if slices.Equal(before, after) {
		return nil
	}
	var keys []string
	values := map[string][2][]setting{}
	for side, settings := range [][]setting{before, after} {
		for _, s := range settings {
			v, known := values[s.key]
			if !known {
				keys = append(keys, s.key)
			}
			v[side] = append(v[side], s)
			values[s.key] = v
		}
	}
	for _, key := range keys {
		changes = append(changes, compareValues(key, values[key][0], values[key][1])...)
	}
	return changes
}

// compareValues compares the values of a key that may be repeated.
func compareValues(key string, before, after []setting) (changes []Change) {
	removed, added := without(before, after), without(after, before)
	switch {
	case len(removed)+len(added) == 0 && key == ruleKey: // their order matters
		for i := range before {
			if before[i] != after[i] {
				changes = append(changes, Change{key + " " + strconv.Itoa(i), before[i].shown(), after[i].shown()})
			}
		}
		return changes
	case len(removed)+len(added) == 0:
		return nil
	case len(before) > 0 && len(after) > 0 && (len(before)+len(after) == 2 || before[0].hidden()):
		return []Change{{key, before[0].shown(), after[0].shown()}}
	}
	for _, s := range removed {
		changes = append(changes, Change{Key: key, Old: s.shown()})
	}
	for _, s := range added {
		changes = append(changes, Change{Key: key, New: s.shown()})
	}
	return slices.Compact(changes)
}

// without returns the elements of list that other lacks, counting repetitions.
func without(list, other []setting) (rest []setting) {
	counts := map[setting]int{}
	for _, s := range other {
		counts[s]++
	}
	for _, s := range list {
		if counts[s]--; counts[s] < 0 {
			rest = append(rest, s)
		}
	}
	return rest
}

// Bounded returns e without the changes beyond [MaxChangeBytes].
func (e Entry) Bounded() Entry {
	const overhead = 32 // of the JSON around each element
	all, size := e.Subjects, 0
	e.Subjects = nil
	for _, s := range all {
		if size += len(s.File) + len(s.Section) + 2*overhead; size > MaxChangeBytes {
			e.Omitted += max(len(s.Changes), 1)
			continue
		}
		for i, c := range s.Changes {
			if size += len(c.Key) + len(c.Old) + len(c.New) + overhead; size > MaxChangeBytes {
				e.Omitted, s.Changes = e.Omitted+len(s.Changes)-i, s.Changes[:i]
				break
			}
		}
		e.Subjects = append(e.Subjects, s)
	}
	return e
}
