package access

import (
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// OpenID is the type of a realm whose users log in at an OpenID Connect provider.
const OpenID = "openid"

// Realm is a set of users with one authentication method. Its options are named as in domains.cfg and in the API.
type Realm struct {
	Name, Type string // the realms pam and pve always exist
	Options    map[string]string
}

// realmID is the format pve-realm of the Proxmox VE API.
var realmID = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]+$`)

// clientKey is the option that holds the OAuth client secret.
const clientKey = "client-key"

// Realms is the content of domains.cfg, with the realms' secrets. Realms of unsupported types are preserved.
type Realms struct {
	file pveconf.SectionFile
	keys pveconf.SectionFile // priv/realm/openid.cfg: only each realm's client-key
	// passwords has the bind passwords of directories, by realm.
	passwords map[string]string
}

// ParseRealms reads domains.cfg.
func ParseRealms(text []byte) (Realms, error) {
	f, err := pveconf.ParseSections(text)
	return Realms{file: f}, err
}

// Print is the inverse of [ParseRealms].
func (r Realms) Print() []byte { return printed(r.file) }

// PrintKeys writes priv/realm/openid.cfg.
func (r Realms) PrintKeys() []byte { return printed(r.keys) }

func printed(f pveconf.SectionFile) []byte {
	text, err := f.Print()
	if err != nil {
		panic("serialize realms: " + err.Error()) // Set has validated it
	}
	return text
}

// HideKeys moves the secrets out of domains.cfg, where Proxmox VE keeps them.
func (r *Realms) HideKeys() {
	r.file.Sections = slices.Clone(r.file.Sections)
	for i, s := range r.file.Sections {
		if key, ok := s.Get(clientKey); ok {
			r.keys = withKey(r.keys, s.Type, s.ID, key)
			r.file.Sections[i] = s.Without(clientKey)
		}
		if password, ok := s.Get(bindPassword); ok && (Realm{Type: s.Type}).IsDirectory() {
			r.setPassword(s.ID, password)
			r.file.Sections[i] = r.file.Sections[i].Without(bindPassword)
		}
	}
}

func (r *Realms) setPassword(realm, password string) {
	next := map[string]string{}
	maps.Copy(next, r.passwords)
	next[realm] = password
	r.passwords = next
}

// withKey returns the secrets file with a realm's key set, or removed if key is "".
func withKey(f pveconf.SectionFile, kind, name, key string) pveconf.SectionFile {
	f.Sections = slices.DeleteFunc(slices.Clone(f.Sections), func(s pveconf.Section) bool { return s.ID == name })
	if key != "" {
		f.Sections = append(f.Sections, pveconf.Section{Type: kind, ID: name}.With(clientKey, key))
	}
	return f
}

// All lists the realms: pam, pve, and the others sorted by name.
func (r Realms) All() []Realm {
	all := []Realm{
		{Name: "pam", Type: "pam", Options: map[string]string{"comment": "Linux PAM standard authentication"}},
		{Name: "pve", Type: "pve", Options: map[string]string{"comment": "Proxmox VE authentication server"}},
	}
	for _, s := range r.file.Sections {
		realm := Realm{Name: s.ID, Type: s.Type, Options: map[string]string{}}
		for _, k := range r.keys.Sections {
			if key, ok := k.Get(clientKey); ok && k.ID == s.ID {
				realm.Options[clientKey] = key
			}
		}
		if password := r.passwords[s.ID]; password != "" {
			realm.Options[bindPassword] = password
		}
		for _, o := range s.Options {
			realm.Options[o.Key] = optionValue(o)
		}
		if i := slices.IndexFunc(all, func(x Realm) bool { return x.Name == s.ID }); i >= 0 {
			maps.Copy(all[i].Options, realm.Options)
		} else {
			all = append(all, realm)
		}
	}
	slices.SortStableFunc(all[2:], func(a, b Realm) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// optionValue returns booleans as 1 or 0, in whichever way domains.cfg spells them.
func optionValue(o pveconf.Option) string {
	booleans := strings.Fields("default autocreate groups-autocreate groups-overwrite query-userinfo secure verify " +
		"case-sensitive")
	if !slices.Contains(booleans, o.Key) {
		return o.Value
	}
	return flag(o.Value == "" || isTrue(o.Value))
}

// Realm returns a realm, or model.ErrNotFound with Proxmox VE's message.
func (r Realms) Realm(name string) (Realm, error) {
	for _, x := range r.All() {
		if x.Name == name {
			return x, nil
		}
	}
	return Realm{}, model.Errorf(model.ErrNotFound, "domain '%s' does not exist", name)
}

// Set adds or replaces a realm. Making it the default, which login pages preselect, clears the previous default.
func (r *Realms) Set(x Realm) error {
	if !realmID.MatchString(x.Name) {
		return model.Invalidf("realm",
			"invalid realm name '%s'; start with a letter, followed by letters, digits, '.', '-' or '_'", x.Name)
	}
	if x.Type == OpenID {
		issuer, err := url.Parse(x.Options["issuer-url"])
		if err != nil || issuer.Scheme != "https" && issuer.Scheme != "http" || issuer.Host == "" {
			return model.Invalidf("issuer-url",
				"invalid issuer URL '%s'; use the provider's base URL (https://…), without the /.well-known/… "+
					"path", x.Options["issuer-url"])
		}
		if x.Options["client-id"] == "" {
			return model.Invalidf("client-id",
				"is required; use the client ID that the provider assigned to this application")
		}
	}
	if x.IsDirectory() {
		if _, err := x.Directory(); err != nil {
			return err
		}
		if strings.ContainsAny(x.Options[bindPassword], "\r\n") {
			return model.Invalidf(bindPassword, "must be a single line")
		}
	}
	for _, other := range r.All() {
		if strings.HasSuffix(other.Name, "-"+x.Name) || strings.HasSuffix(x.Name, "-"+other.Name) {
			return model.Invalidf("realm",
				"group names of realm '%s' would be ambiguous with those of realm '%s'; choose another name",
				x.Name, other.Name)
		}
	}
	s := pveconf.Section{Type: x.Type, ID: x.Name}
	at := slices.IndexFunc(r.file.Sections, func(s pveconf.Section) bool { return s.ID == x.Name })
	if at >= 0 {
		s.Comments = r.file.Sections[at].Comments
	}
	for _, key := range slices.Sorted(maps.Keys(x.Options)) {
		if key != clientKey && key != bindPassword {
			s = s.With(key, x.Options[key])
		}
	}
	keys := withKey(r.keys, x.Type, x.Name, x.Options[clientKey])
	next := pveconf.SectionFile{Sections: slices.Clone(r.file.Sections), Trailer: r.file.Trailer}
	if x.Options["default"] == "1" {
		for i := range next.Sections {
			next.Sections[i] = next.Sections[i].Without("default")
		}
	}
	if at >= 0 {
		next.Sections[at] = s
	} else {
		next.Sections = append(next.Sections, s)
	}
	for _, f := range []pveconf.SectionFile{next, keys} {
		if _, err := f.Print(); err != nil {
			return err
		}
	}
	r.file, r.keys = next, keys
	// A new realm without a password keeps a file that was written for it beforehand.
	if password := x.Options[bindPassword]; x.IsDirectory() && (at >= 0 || password != "") {
		r.setPassword(x.Name, password)
	}
	return nil
}

// Remove deletes a realm.
func (r *Realms) Remove(name string) error {
	if name == "pam" || name == "pve" {
		return model.Invalidf("realm", "unable to delete built-in realm '%s'", name)
	}
	x, err := r.Realm(name)
	if err != nil {
		return err
	}
	if x.IsDirectory() {
		r.setPassword(name, "")
	}
	r.file.Sections = slices.DeleteFunc(slices.Clone(r.file.Sections),
		func(s pveconf.Section) bool { return s.ID == name })
	r.keys = withKey(r.keys, "", name, "")
	return nil
}

// OpenIDUser is the user that an OpenID Connect provider has authenticated.
type OpenIDUser struct {
	ID                         string // the Sauh user ID: "joe@corp"
	FirstName, LastName, Email string
	Groups                     []string // Sauh group names; nil if the realm has no groups-claim
}

// UserFromClaims extracts the user from a provider's claims. It rejects an invalid user name, and skips invalid group
// names.
func (x Realm) UserFromClaims(claims map[string]any) (OpenIDUser, error) {
	text := func(name string) string { s, _ := claims[name].(string); return s }
	claim := x.Options["username-claim"]
	switch claim {
	case "", "subject":
		claim = "sub"
	case "username":
		claim = "preferred_username"
	}
	if claim == "email" && claims["email_verified"] == false {
		return OpenIDUser{}, model.Errorf(model.ErrForbidden,
			"the provider of realm '%s' has not verified the email address '%s', so it cannot be used as an identity",
			x.Name, text(claim))
	}
	p := OpenIDUser{
		ID: text(claim) + "@" + x.Name, FirstName: text("given_name"), LastName: text("family_name"),
		Email: text("email"),
	}
	if _, realm, ok := SplitUser(p.ID); !ok || realm != x.Name {
		return p, model.Errorf(model.ErrForbidden,
			"the provider of realm '%s' returned '%s' for claim '%s', which is not a valid user name",
			x.Name, text(claim), claim)
	}
	if checkPlain("email", p.Email) != nil {
		p.Email = ""
	}
	if name := x.Options["groups-claim"]; name != "" {
		p.Groups = []string{}
		list, _ := claims[name].([]any)
		for _, g := range list {
			// The realm suffix keeps a provider from adding users to groups that are not its own.
			if s, _ := g.(string); plainID.MatchString(s) {
				p.Groups = append(p.Groups, s+"-"+x.Name)
			}
		}
	}
	return p, nil
}

// ProvisionUser creates the user at the first login if the realm has autocreate, and syncs its membership in the
// provider's groups. It removes the user from the cluster's own groups only if the realm has groups-overwrite.
func (b *Database) ProvisionUser(x Realm, p OpenIDUser) error {
	yes := func(key string) bool { return x.Options[key] == "1" }
	if b.Users[p.ID] == nil {
		if !yes("autocreate") {
			return model.Errorf(model.ErrForbidden,
				"user '%s' does not exist, and realm '%s' does not create users automatically", p.ID, x.Name)
		}
		if err := b.AddUser(p.ID, User{Enabled: true, FirstName: p.FirstName, LastName: p.LastName, Email: p.Email},
			nil); err != nil {
			return err
		}
	}
	if p.Groups == nil {
		return nil
	}
	var groups []string
	for _, name := range p.Groups {
		if b.Groups[name] == nil && yes("groups-autocreate") {
			if err := b.AddGroup(name, ""); err != nil {
				return err
			}
		}
		if b.Groups[name] != nil {
			groups = append(groups, name)
		}
	}
	for name, g := range b.Groups {
		if strings.HasSuffix(name, "-"+x.Name) {
			delete(g.Members, p.ID)
		}
	}
	return b.Join(p.ID, groups, !yes("groups-overwrite"))
}
