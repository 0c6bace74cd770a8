package firewall

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// names resolves the aliases and IP sets that a rule or a set refers to. guest is nil for references in cluster.fw.
type names struct {
	cluster, guest *File
	// found caches resolved names, so that each is looked up once for all rules and NICs.
	found map[reference][]span
}

// reference is a name used in a guest's file, or in cluster.fw if guest is nil.
type reference struct {
	guest       *File
	scope, name string
	isSet       bool
}

// Check returns an error for the first reference to a missing alias, set or group. If guest is nil, it checks only
// cluster.fw. Errors: model.ErrInvalid.
func Check(cluster, guest *File) error {
	n, f := names{cluster, guest, map[reference][]span{}}, guest
	if guest == nil {
		f = cluster
	}
	if err := n.rules(f.Rules); err != nil {
		return err
	}
	for _, s := range f.Sets {
		if _, err := n.entries(s.Entries); err != nil {
			return fmt.Errorf("set %s: %w", s.Name, err)
		}
	}
	for _, g := range f.Groups {
		if err := n.rules(g.Rules); err != nil {
			return fmt.Errorf("group %s: %w", g.Name, err)
		}
	}
	return nil
}

// maxAddresses limits the addresses in the rules of a guest or a group; a set counts once per reference. The node keeps
// a copy of all of them in memory for each of the guest's NICs.
const maxAddresses = 1 << 14

func (n names) rules(rules []Rule) error {
	named := 0
	for _, r := range rules {
		if r.Type == "group" {
			if n.cluster.Group(r.Action) < 0 {
				return model.Invalidf("action", "Security group '%s' does not exist: `%s`", r.Action, r)
			}
			continue
		}
		from, err := n.resolve("source", r.Source)
		if named += len(from); err == nil {
			var to []span
			to, err = n.resolve("dest", r.Dest)
			named += len(to)
		}
		if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
			invalid.Msg += fmt.Sprintf(" in rule `%s`", r)
		}
		if err != nil {
			return err
		}
		if named > maxAddresses {
			return model.Invalidf("rules",
				"the rules reference more than %d addresses (an IP set counts once for each rule that uses it); "+
					"reference large IP sets only once", maxAddresses)
		}
	}
	return nil
}

// in returns the file that defines a name, and its index there. The guest's file takes precedence.
func (n names) in(scope string, find func(f *File) int) (*File, int) {
	for _, s := range []struct {
		scope string
		file  *File
	}{{"guest", n.guest}, {"dc", n.cluster}} {
		if s.file == nil || scope != "" && scope != s.scope {
			continue
		}
		if i := find(s.file); i >= 0 {
			return s.file, i
		}
	}
	return nil, -1
}

// resolve returns the addresses of a rule's source or destination, which are none for an empty set.
func (n names) resolve(param, value string) (spans []span, err error) {
	t, err := parseTarget(param, value)
	if err != nil || t.name == "" {
		return merge(t.spans), err
	}
	ref := reference{n.guest, t.scope, t.name, t.isSet}
	if spans, ok := n.found[ref]; ok {
		return spans, nil
	}
	if spans, err = n.lookUp(param, value, t); err == nil {
		n.found[ref] = spans
	}
	return spans, err
}

func (n names) lookUp(param, value string, t target) ([]span, error) {
	if !t.isSet {
		f, i := n.in(t.scope, func(f *File) int { return f.Alias(t.name) })
		if i < 0 {
			return nil, model.Invalidf(param, "no such alias '%s'", value)
		}
		p, _ := parseNetwork(f.Aliases[i].CIDR)
		return []span{spanOf(p)}, nil
	}
	f, i := n.in(t.scope, func(f *File) int { return f.Set(t.name) })
	if i < 0 {
		return nil, model.Invalidf(param, "no such ipset '%s'", value)
	}
	if f == n.cluster && n.guest != nil {
		n.guest = nil
		return n.resolve(param, "+"+t.name) // the cluster's set is resolved once for all guests
	}
	return n.entries(f.Sets[i].Entries)
}

// entries returns the addresses of a set. Where entries nest, the narrowest one decides, regardless of their order.
func (n names) entries(all []Entry) ([]span, error) {
	type network struct {
		span
		not bool
	}
	var nets []network
	for _, e := range all {
		p, ok := parseNetwork(e.CIDR)
		if ok {
			nets = append(nets, network{spanOf(p), e.Not})
			continue
		}
		spans, err := n.resolve("cidr", e.CIDR)
		if err != nil {
			return nil, err
		}
		nets = append(nets, network{spans[0], e.Not})
	}
	// Two networks are either nested or disjoint. After sorting, the networks that contain an address form a stack.
	slices.SortStableFunc(nets, func(a, b network) int {
		return cmp.Or(a.first.Compare(b.first), b.last.Compare(a.last))
	})
	var out []span
	var around []network
	var at netip.Addr // the first address not yet decided
	upTo := func(last netip.Addr) {
		if !around[len(around)-1].not && at.IsValid() && !last.Less(at) {
			out = append(out, span{at, last})
		}
	}
	leave := func() {
		last := around[len(around)-1].last
		upTo(last)
		around, at = around[:len(around)-1], last.Next()
	}
	for _, p := range nets {
		for len(around) > 0 && around[len(around)-1].last.Less(p.first) {
			leave()
		}
		if len(around) > 0 && p.first != around[len(around)-1].first {
			upTo(p.first.Prev())
		}
		around, at = append(around, p), p.first
	}
	for len(around) > 0 {
		leave()
	}
	return merge(out), nil
}
