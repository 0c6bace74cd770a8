package firewall

import (
	"net/http"
	"slices"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
)

func (rf requestFile) sets() (any, error) {
	out := []rest.Object{}
	for _, set := range rf.Sets {
		out = append(out, rf.row(set.Comment, rest.Object{"name": set.Name}))
	}
	return out, nil
}

// addSet creates an IP set or, with rename, changes the name and comment of an existing one.
func (rf requestFile) addSet() error {
	next := firewall.Set{Name: rf.args["name"], Comment: rf.args["comment"]}
	if old := rf.args["rename"]; old != "" {
		i := rf.Set(old)
		if i < 0 {
			return rest.InvalidParam("name", "IPSet '%s' does not exist", old)
		}
		if next.Entries = rf.Sets[i].Entries; !rf.args.Has("comment") {
			next.Comment = rf.Sets[i].Comment
		}
		rf.Sets = slices.Delete(rf.Sets, i, i+1)
	}
	return rf.AddSet(next)
}

// set returns the IP set that the path names.
func (rf requestFile) set() (*firewall.Set, error) {
	i := rf.Set(rf.args["name"])
	if i < 0 {
		return nil, rest.NotFoundf("no such IPSet '%s'", rf.args["name"])
	}
	return &rf.Sets[i], nil
}

func (rf requestFile) removeSet() error {
	set, err := rf.set()
	if err != nil {
		return err
	}
	if len(set.Entries) > 0 && !rf.args.Bool("force") {
		return rest.Errorf(http.StatusInternalServerError, "IPSet '%s' is not empty", set.Name)
	}
	i := rf.Set(set.Name)
	rf.Sets = slices.Delete(rf.Sets, i, i+1)
	return nil
}

func (rf requestFile) entries() (any, error) {
	set, err := rf.set()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, e := range set.Entries {
		out = append(out, rf.entryRow(e))
	}
	return out, nil
}

func (rf requestFile) entryRow(e firewall.Entry) rest.Object {
	o := rf.row(e.Comment, rest.Object{"cidr": e.CIDR})
	if e.Not {
		o["nomatch"] = 1
	}
	return o
}

// addEntry inserts the entry first, as Proxmox VE does; some clients rely on the order.
func (rf requestFile) addEntry() error {
	set, err := rf.set()
	if err != nil {
		return err
	}
	if err := set.Add(firewall.Entry{
		CIDR: rf.args["cidr"], Not: rf.args.Bool("nomatch"), Comment: rf.args["comment"],
	}); err != nil {
		return err
	}
	last := len(set.Entries) - 1
	set.Entries = slices.Insert(set.Entries[:last:last], 0, set.Entries[last])
	return nil
}

// findEntry returns the set and the index of the entry that the path names.
func (rf requestFile) findEntry() (set *firewall.Set, i int, err error) {
	if set, err = rf.set(); err != nil {
		return nil, 0, err
	}
	if i = set.Find(rf.args["cidr"]); i < 0 {
		return nil, 0, rest.InvalidParam("cidr", "no such IP/Network")
	}
	return set, i, nil
}

func (rf requestFile) entry() (any, error) {
	set, i, err := rf.findEntry()
	if err != nil {
		return nil, err
	}
	return rf.entryRow(set.Entries[i]), nil
}

func (rf requestFile) changeEntry() error {
	set, i, err := rf.findEntry()
	if err != nil {
		return err
	}
	next := firewall.Entry{CIDR: set.Entries[i].CIDR, Not: rf.args.Bool("nomatch"), Comment: rf.args["comment"]}
	set.Entries = slices.Delete(set.Entries, i, i+1)
	if err := set.Add(next); err != nil {
		return err
	}
	last := len(set.Entries) - 1
	set.Entries = slices.Insert(set.Entries[:last:last], i, set.Entries[last])
	return nil
}

func (rf requestFile) removeEntry() error {
	set, err := rf.set()
	if err != nil {
		return err
	}
	if i := set.Find(rf.args["cidr"]); i >= 0 {
		set.Entries = slices.Delete(set.Entries, i, i+1)
	}
	return nil
}
