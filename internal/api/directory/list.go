package directory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/go-ldap/ldap/v3"

	"sauh.dev/sauh/internal/core/access"
)

// pageSize is below the default limits of OpenLDAP (500) and Active Directory (1000).
const pageSize = 250

// List implements api.Directory.
func (Client) List(ctx context.Context, d access.Directory, withGroups bool) (l access.Listing, err error) {
	if err := checkSyntax(d); err != nil {
		return l, err
	}
	err = withServer(ctx, d, requestTimeout, func(conn *ldap.Conn) (err error) {
		l, err = list(conn, d, withGroups)
		return err
	})
	if err != nil {
		return access.Listing{}, err
	}
	return l, nil
}

func list(conn *ldap.Conn, d access.Directory, withGroups bool) (l access.Listing, err error) {
	if !d.Searchable() {
		return l, errors.New("Active Directory cannot be searched anonymously; set bind_dn and its password")
	}
	if err := bindService(conn, d); err != nil {
		return l, err
	}
	if d.BaseDN, err = baseDN(conn, d); err != nil {
		return l, err
	}
	s := &searcher{conn: conn}
	var names map[string]string
	if l.Users, names, err = listUsers(s, d); err == nil && withGroups {
		l.Groups, err = listGroups(s, d, names)
	}
	l.Partial = s.referred && d.Domain == "" // Active Directory always refers to its other partitions
	return l, err
}

// listUsers also returns the users' names by their normalized DNs.
func listUsers(s *searcher, d access.Directory) (users []access.DirectoryUser, names map[string]string, err error) {
	filter := filterOf(d.UserClasses, d.UserFilter)
	if d.Domain != "" { // computer is a subclass of user
		filter = "(&" + filter + "(!(objectClass=computer)))"
	}
	entries, err := s.search(d.BaseDN, filter, append(slices.Sorted(maps.Values(d.Attributes)), d.UserAttr))
	names = map[string]string{}
	for _, e := range entries {
		u := access.DirectoryUser{Name: e.GetEqualFoldAttributeValue(d.UserAttr), Properties: map[string]string{}}
		for property, attribute := range d.Attributes {
			if value := e.GetEqualFoldAttributeValue(attribute); value != "" {
				u.Properties[property] = value
			}
		}
		if u.Name != "" {
			users, names[normalDN(e.DN)] = append(users, u), u.Name
		}
	}
	return users, names, err
}

func listGroups(s *searcher, d access.Directory, names map[string]string) (groups []access.DirectoryGroup, err error) {
	entries, err := s.search(cmp.Or(d.GroupDN, d.BaseDN), filterOf(d.GroupClasses, d.GroupFilter),
		[]string{d.GroupAttr, "member", "uniqueMember", "memberUid"})
	for _, e := range entries {
		g := access.DirectoryGroup{
			Name: e.GetEqualFoldAttributeValue(d.GroupAttr), Members: e.GetEqualFoldAttributeValues("memberUid"),
		}
		members, err := allMembers(e, func(attribute string) (*ldap.Entry, error) {
			return readEntry(s.conn, e.DN, attribute)
		})
		if err != nil {
			return nil, err
		}
		for _, dn := range append(members, e.GetEqualFoldAttributeValues("uniqueMember")...) {
			if name := names[normalDN(dn)]; name != "" {
				g.Members = append(g.Members, name)
			}
		}
		if g.Name != "" {
			groups = append(groups, g)
		}
	}
	return groups, err
}

// allMembers returns the attribute member. Active Directory sends that of a large group in parts, the first of which is
// named member;range=0-1499, and the last one member;range=3000-*.
func allMembers(e *ldap.Entry, read func(attribute string) (*ldap.Entry, error)) (members []string, err error) {
	const ranged = "member;range="
	members = e.GetEqualFoldAttributeValues("member")
	for next := 0; ; {
		i := slices.IndexFunc(e.Attributes, func(a *ldap.EntryAttribute) bool {
			return strings.HasPrefix(strings.ToLower(a.Name), fmt.Sprintf("%s%d-", ranged, next))
		})
		if i < 0 && next == 0 {
			return members, nil
		}
		if i < 0 {
			return nil, fmt.Errorf("the server did not send all members of %s", e.DN)
		}
		members = append(members, e.Attributes[i].Values...)
		_, end, _ := strings.Cut(e.Attributes[i].Name, "-")
		if end == "*" {
			return members, nil
		}
		last, err := strconv.Atoi(end)
		if err != nil || last < next {
			return nil, fmt.Errorf("the server sent an invalid range of the members of %s", e.DN)
		}
		next = last + 1
		if e, err = read(fmt.Sprintf("%s%d-*", ranged, next)); err != nil {
			return nil, err
		}
	}
}

type searcher struct {
	conn *ldap.Conn
	// referred is set when the server has left a part of a search to another server.
	referred bool
}

func (s *searcher) search(base, filter string, attributes []string) ([]*ldap.Entry, error) {
	result, err := s.conn.SearchWithPaging(&ldap.SearchRequest{
		BaseDN: base, Scope: ldap.ScopeWholeSubtree, Filter: filter, Attributes: attributes,
	}, pageSize)
	switch {
	case ldap.IsErrorAnyOf(err, ldap.LDAPResultSizeLimitExceeded, ldap.LDAPResultAdminLimitExceeded):
		return nil, fmt.Errorf("search %s: the server sends only a part of the result; raise its limit for paged "+
			"searches (size.prtotal in OpenLDAP), or narrow the search with a filter", base)
	case err != nil:
		return nil, fmt.Errorf("search %s: %w", base, err)
	}
	s.referred = s.referred || len(result.Referrals) > 0
	return withoutCompatCopies(result.Entries), nil
}

func readEntry(conn *ldap.Conn, dn, attribute string) (*ldap.Entry, error) {
	result, err := conn.Search(&ldap.SearchRequest{
		BaseDN: dn, Filter: "(objectClass=*)", Attributes: []string{attribute},
	})
	if err == nil && len(result.Entries) != 1 {
		err = errors.New("the server does not show it")
	}
	if err != nil {
		return nil, fmt.Errorf("read entry '%s': %w", dn, err)
	}
	return result.Entries[0], nil
}

// filterOf matches the entries that have one of the classes and pass the administrator's filter.
func filterOf(classes []string, filter string) string {
	return "(&(|(objectClass=" + strings.Join(classes, ")(objectClass=") + "))" + enclosed(filter) + ")"
}

// enclosed adds the outer parentheses, which Proxmox VE lets users omit.
func enclosed(filter string) string {
	if filter == "" || strings.HasPrefix(filter, "(") {
		return filter
	}
	return "(" + filter + ")"
}

func normalDN(dn string) string {
	if parsed, err := ldap.ParseDN(dn); err == nil {
		dn = parsed.String()
	}
	return strings.ToLower(dn)
}
