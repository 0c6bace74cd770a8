package access

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Listing is the result of reading a directory.
type Listing struct {
	Users  []DirectoryUser
	Groups []DirectoryGroup
	// Partial means that the server has referred to another one for a part of the directory.
	Partial bool
}

// DirectoryUser is one user's entry.
type DirectoryUser struct {
	Name string
	// Properties has the values of those [Directory.Attributes] that the entry has, by property.
	Properties map[string]string
}

// DirectoryGroup is one group's entry.
type DirectoryGroup struct {
	Name    string
	Members []string // user names
}

func userProperties() []string {
	return []string{"firstname", "lastname", "email", "comment", "keys", "enable", "expire"}
}

// SyncOptions select what [Database.Sync] changes.
type SyncOptions struct {
	Users, Groups bool
	EnableNew     bool
	// These remove what is no longer in the directory: users and groups, their permissions, and properties of users.
	RemoveEntries, RemoveACL, RemoveProperties bool
}

// SyncOptionKeys lists the options of [ParseSyncOptions]. The last two are older forms of remove-vanished.
func SyncOptionKeys() []string {
	return []string{"scope", "enable-new", "remove-vanished", "full", "purge"}
}

// ParseSyncOptions reads the options of one sync, with a realm's defaults for those that are not given.
func ParseSyncOptions(given, defaults map[string]string) (SyncOptions, error) {
	value := func(key, absent string) string { return cmp.Or(given[key], defaults[key], absent) }
	scope := value("scope", "both")
	o := SyncOptions{Users: scope != "groups", Groups: scope != "users", EnableNew: isTrue(value("enable-new", "1"))}
	if !slices.Contains([]string{"users", "groups", "both"}, scope) {
		return o, model.Invalidf("scope", "unknown scope '%s'; use users, groups or both", scope)
	}
	for _, key := range []string{"enable-new", "full", "purge"} {
		if v := value(key, "0"); !isTrue(v) &&
			!slices.Contains([]string{"0", "no", "off", "false"}, strings.ToLower(v)) {
			return o, model.Invalidf(key, "invalid value '%s'; use 1 or 0", v)
		}
	}
	remove := given["remove-vanished"]
	if remove == "" && given["full"] == "" && given["purge"] == "" {
		remove = defaults["remove-vanished"]
	}
	if remove == "" {
		full := isTrue(value("full", "0"))
		o.RemoveEntries, o.RemoveProperties, o.RemoveACL = full, full, isTrue(value("purge", "0"))
		return o, nil
	}
	what := map[string]*bool{"entry": &o.RemoveEntries, "acl": &o.RemoveACL, "properties": &o.RemoveProperties}
	for word := range strings.SplitSeq(remove, ";") {
		if what[word] != nil {
			*what[word] = true
		} else if remove != "none" {
			return o, model.Invalidf("remove-vanished", "invalid value '%s'; use none, or any of acl;entry;properties",
				remove)
		}
	}
	return o, nil
}

func isTrue(value string) bool {
	return slices.Contains([]string{"1", "yes", "on", "true"}, strings.ToLower(value))
}

// syncRun is the state of one [Database.Sync].
type syncRun struct {
	*Database
	dir     Directory
	options SyncOptions
	// existing has the IDs of the realm's users by [syncRun.key].
	existing map[string]string
	log      []string
}

// Sync updates the users and groups of a realm from its directory, and returns a line for each change and for each
// entry that it skips. The directory's group ops becomes ops-REALM. After an error, the database must be discarded.
func (b *Database) Sync(d Directory, l Listing, o SyncOptions) ([]string, error) {
	s := &syncRun{Database: b, dir: d, options: o, existing: map[string]string{}}
	for _, id := range slices.Sorted(maps.Keys(b.Users)) {
		if name, realm, _ := SplitUser(id); realm == d.Realm {
			s.existing[s.key(name)] = id
		}
	}
	// A server that hides entries from the bind user reports success, so an empty result is not trusted.
	const empty = "the directory returned no %s, so nothing was changed; check %s, and the permissions of bind_dn"
	if len(l.Users) == 0 {
		return nil, fmt.Errorf(empty, "users", "base_dn, user_attr, user_classes and filter")
	}
	removes := o.RemoveEntries || o.RemoveACL
	if removes && o.Groups && len(l.Groups) == 0 && len(s.realmGroups()) > 0 {
		return nil, fmt.Errorf(empty+", or use the scope users", "groups",
			"group_dn, group_name_attr, group_classes and group_filter")
	}
	const partial = "the server refers to another one for a part of the directory, which is not read"
	if l.Partial && removes {
		return nil, errors.New(partial + ", so nothing was changed; narrow base_dn and group_dn, or remove nothing")
	} else if l.Partial {
		s.logf("WARN: %s", partial)
	}
	if o.Users {
		if err := s.syncUsers(l.Users); err != nil {
			return nil, err
		}
	}
	if o.Groups {
		if err := s.syncGroups(l); err != nil {
			return nil, err
		}
	}
	return s.log, nil
}

func (s *syncRun) logf(format string, args ...any) {
	s.log = append(s.log, fmt.Sprintf(format, args...))
}

// key normalizes a user name, so that all spellings of one user's name are equal.
func (s *syncRun) key(name string) string {
	if s.dir.CaseSensitive {
		return name
	}
	return strings.ToLower(name)
}

func (s *syncRun) realmGroups() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Groups)), func(name string) bool {
		return !strings.HasSuffix(name, "-"+s.dir.Realm)
	})
}

// countNames counts the entries by name, ignoring case as the directory does.
func countNames(users []DirectoryUser) map[string]int {
	count := map[string]int{}
	for _, u := range users {
		count[strings.ToLower(u.Name)]++
	}
	return count
}

func (s *syncRun) syncUsers(users []DirectoryUser) error {
	count, present := countNames(users), map[string]bool{}
	for _, u := range users {
		id := cmp.Or(s.existing[s.key(u.Name)], u.Name+"@"+s.dir.Realm)
		present[id] = true
		if _, _, ok := SplitUser(id); !ok {
			s.logf("WARN: skipped user %q: an ID has at most 64 characters, and no spaces or any of :/,;", id)
			continue
		}
		if count[strings.ToLower(u.Name)] > 1 {
			s.logf("WARN: skipped user '%s': several entries have that name", id)
			continue
		}
		isNew := s.Users[id] == nil
		if isNew {
			if err := s.AddUser(id, User{Enabled: s.options.EnableNew}, nil); err != nil {
				return err
			}
			s.existing[s.key(u.Name)] = id
			s.logf("added user '%s'", id)
		}
		if s.setProperties(id, u.Properties) && !isNew {
			s.logf("updated user '%s'", id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Users)) {
		if _, realm, _ := SplitUser(id); realm == s.dir.Realm && !present[id] {
			if err := s.userVanished(id); err != nil {
				return err
			}
		}
	}
	return nil
}

// setProperties reports whether the user has changed.
func (s *syncRun) setProperties(id string, values map[string]string) (changed bool) {
	u := s.Users[id]
	texts := map[string]*string{
		"firstname": &u.FirstName, "lastname": &u.LastName, "email": &u.Email, "comment": &u.Comment, "keys": &u.Keys,
	}
	for _, property := range userProperties() {
		value, has := values[property]
		if !has && (!s.options.RemoveProperties || texts[property] == nil) {
			continue
		}
		before, valid := *u, true
		switch property {
		case "enable":
			u.Enabled = isTrue(value)
		case "expire":
			n, err := strconv.ParseInt(value, 10, 64)
			if valid = err == nil && n >= 0; valid {
				u.Expire = n
			}
		default:
			old := *texts[property]
			*texts[property] = value
			if valid = u.check() == nil && len(value) <= maxProperty; !valid {
				*texts[property] = old
			}
			changed = changed || *texts[property] != old
		}
		if !valid {
			s.logf("WARN: ignored the invalid %s of user '%s'", property, id)
		}
		changed = changed || u.Enabled != before.Enabled || u.Expire != before.Expire
	}
	return changed
}

// maxProperty keeps a user who can edit their own entry from filling user.cfg. It is the longest email address.
const maxProperty = 254

func (s *syncRun) userVanished(id string) error {
	switch {
	case s.options.RemoveEntries:
		s.logf("removed user '%s' with its tokens and permissions", id)
		return s.RemoveUser(id)
	case s.options.RemoveACL:
		s.logf("user '%s' is not in the directory; it keeps no permissions of its own", id)
		s.pruneACL(func(e *Entry) {
			delete(e.Users, id)
			for name := range s.Users[id].Tokens {
				delete(e.Tokens, id+"!"+name)
			}
		})
	default:
		s.logf("user '%s' is not in the directory, but keeps its tokens and permissions; see remove-vanished", id)
	}
	return nil
}

func (s *syncRun) syncGroups(l Listing) error {
	users, count, members := countNames(l.Users), map[string]int{}, map[string]map[string]bool{}
	for _, g := range l.Groups {
		name := g.Name + "-" + s.dir.Realm
		if count[name]++; members[name] == nil {
			members[name] = map[string]bool{}
		}
		for _, member := range g.Members {
			if id := s.existing[s.key(member)]; s.Users[id] != nil && users[strings.ToLower(member)] == 1 {
				members[name][id] = true
			}
		}
	}
	for _, g := range l.Groups {
		name := g.Name + "-" + s.dir.Realm
		switch {
		case !plainID.MatchString(name):
			s.logf("skipped group %q: a name has only letters, digits, '.', '-' and '_'", g.Name)
			continue
		case count[name] > 1: // otherwise anyone who can create a group in the directory could join this one
			s.logf("WARN: group '%s' gets no new members: several entries have that name", name)
			if s.Groups[name] == nil {
				continue
			}
			maps.DeleteFunc(members[name], func(id string, _ bool) bool { return !s.Groups[name].Members[id] })
		case s.Groups[name] == nil:
			if err := s.AddGroup(name, ""); err != nil {
				return err
			}
			s.logf("added group '%s'", name)
		}
		s.setMembers(name, members[name])
	}
	for _, name := range s.realmGroups() {
		switch {
		case count[name] > 0:
		case s.options.RemoveEntries:
			s.logf("removed group '%s' with its permissions", name)
			if err := s.RemoveGroup(name); err != nil {
				return err
			}
		case s.options.RemoveACL:
			s.logf("group '%s' is not in the directory; it keeps no permissions", name)
			s.pruneACL(func(e *Entry) { delete(e.Groups, name) })
		default:
			s.logf("group '%s' is not in the directory, but keeps its members and permissions; see remove-vanished",
				name)
		}
	}
	return nil
}

// setMembers replaces those members of a group who belong to the realm.
func (s *syncRun) setMembers(name string, members map[string]bool) {
	g := s.Groups[name]
	for _, id := range slices.Sorted(maps.Keys(g.Members)) {
		if _, realm, _ := SplitUser(id); realm == s.dir.Realm && !members[id] {
			delete(g.Members, id)
			s.logf("removed '%s' from group '%s'", id, name)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(members)) {
		if !g.Members[id] {
			g.Members[id] = true
			s.logf("added '%s' to group '%s'", id, name)
		}
	}
}
