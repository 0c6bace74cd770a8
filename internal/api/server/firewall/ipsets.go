package firewall

import (
	"net/http"
	"slices"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
)

func (w wall) sets() (any, error) {
	out := []rest.Object{}
	for _, set := range w.Sets {
		out = append(out, w.row(set.Comment, rest.Object{"name": set.Name}))
	}
	return out, nil
}

// addSet makes one, or with rename changes the name and the comment of one that is there.
func (w wall) addSet() error {
	next := firewall.Set{Name: w.args["name"], Comment: w.args["comment"]}
	if old := w.args["rename"]; old != "" {
		i := w.Set(old)
		if i < 0 {
			return rest.InvalidParam("name", "IPSet '%s' does not exist", old)
		}
		if next.Entries = w.Sets[i].Entries; !w.args.Has("comment") {
			next.Comment = w.Sets[i].Comment
		}
		w.Sets = slices.Delete(w.Sets, i, i+1)
	}
	return w.AddSet(next)
}

// set is the one that the path names.
func (w wall) set() (*firewall.Set, error) {
	i := w.Set(w.args["name"])
	if i < 0 {
		return nil, rest.NotFoundf("no such IPSet '%s'", w.args["name"])
	}
	return &w.Sets[i], nil
}

func (w wall) removeSet() error {
	set, err := w.set()
	if err != nil {
		return err
	}
	if len(set.Entries) > 0 && !w.args.Bool("force") {
		return rest.Errorf(http.StatusInternalServerError, "IPSet '%s' is not empty", set.Name)
	}
	i := w.Set(set.Name)
	w.Sets = slices.Delete(w.Sets, i, i+1)
	return nil
}

func (w wall) entries() (any, error) {
	set, err := w.set()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, e := range set.Entries {
		out = append(out, w.entryRow(e))
	}
	return out, nil
}

func (w wall) entryRow(e firewall.Entry) rest.Object {
	o := w.row(e.Comment, rest.Object{"cidr": e.CIDR})
	if e.Not {
		o["nomatch"] = 1
	}
	return o
}

// addEntry puts it before the others, as Proxmox VE does: some programs count on the order.
func (w wall) addEntry() error {
	set, err := w.set()
	if err != nil {
		return err
	}
	if err := set.Add(firewall.Entry{CIDR: w.args["cidr"], Not: w.args.Bool("nomatch"), Comment: w.args["comment"]}); err != nil {
		return err
	}
	last := len(set.Entries) - 1
	set.Entries = slices.Insert(set.Entries[:last:last], 0, set.Entries[last])
	return nil
}

// found is where the entry stands that the path names.
func (w wall) found() (set *firewall.Set, i int, err error) {
	if set, err = w.set(); err != nil {
		return nil, 0, err
	}
	if i = set.Find(w.args["cidr"]); i < 0 {
		return nil, 0, rest.InvalidParam("cidr", "no such IP/Network")
	}
	return set, i, nil
}

func (w wall) entry() (any, error) {
	set, i, err := w.found()
	if err != nil {
		return nil, err
	}
	return w.entryRow(set.Entries[i]), nil
}

func (w wall) changeEntry() error {
	set, i, err := w.found()
	if err != nil {
		return err
	}
	next := firewall.Entry{CIDR: set.Entries[i].CIDR, Not: w.args.Bool("nomatch"), Comment: w.args["comment"]}
	set.Entries = slices.Delete(set.Entries, i, i+1)
	if err := set.Add(next); err != nil {
		return err
	}
	last := len(set.Entries) - 1
	set.Entries = slices.Insert(set.Entries[:last:last], i, set.Entries[last])
	return nil
}

func (w wall) removeEntry() error {
	set, err := w.set()
	if err != nil {
		return err
	}
	if i := set.Find(w.args["cidr"]); i >= 0 {
		set.Entries = slices.Delete(set.Entries, i, i+1)
	}
	return nil
}
