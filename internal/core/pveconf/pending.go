package pveconf

import (
	"cmp"
	"slices"
	"strings"
)

// IsEmpty reports whether there are no pending changes.
func (p Pending) IsEmpty() bool {
	return (p.Set == nil || len(p.Set.Keys()) == 0) && len(p.Delete) == 0
}

// SetPending replaces the pending section. As in Proxmox VE, it is the first section, its keys are sorted, and it is
// omitted if empty.
func (g *Guest) SetPending(p Pending) {
	i := slices.IndexFunc(g.sections, func(s GuestSection) bool { return strings.EqualFold(s.Name, g.pendingName()) })
	if i >= 0 {
		g.sections = slices.Delete(slices.Clone(g.sections), i, i+1)
	}
	if p.IsEmpty() {
		if len(g.sections) == 0 {
			g.lines = g.lines[:g.end():g.end()] // drop the blank lines before the section
		}
		return
	}
	text := p.print()
	if len(g.sections) > 0 {
		text += "\n"
	}
	if at := len(g.lines); at > 0 && at == g.end() {
		g.insert(at, line{raw: "\n"})
	}
	g.sections = slices.Insert(slices.Clone(g.sections), 0, GuestSection{
		Name: g.pendingName(), Text: text, head: "[" + g.pendingName() + "]\n", container: g.container,
	})
}

// print returns the section's lines.
func (p Pending) print() string {
	var comments, entries []line
	if p.Set != nil {
		for _, l := range p.Set.lines {
			switch {
			case l.comment:
				comments = append(comments, line{comment: true, value: l.value})
			case l.key != "":
				entries = append(entries, line{key: l.key, value: l.value})
			}
		}
	}
	if len(p.Delete) > 0 {
		entries = append(entries, line{key: "delete", value: printDeletes(p.Delete)})
	}
	slices.SortFunc(entries, func(a, b line) int { return cmp.Compare(a.key, b.key) })
	var b strings.Builder
	for _, l := range append(comments, entries...) {
		b.WriteString(l.print())
	}
	return b.String()
}

// printDeletes lists the keys in sorted order. A "!" marks those whose volume is deleted too.
func printDeletes(all []PendingDelete) string {
	all = slices.SortedFunc(slices.Values(all), func(a, b PendingDelete) int { return cmp.Compare(a.Key, b.Key) })
	words := make([]string, len(all))
	for i, d := range all {
		words[i] = d.Key
		if d.Force {
			words[i] = "!" + d.Key
		}
	}
	return strings.Join(words, ",")
}
