package access

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The types of realms whose users are in a directory.
const (
	LDAP = "ldap"
	AD   = "ad" // Active Directory
)

// The values of [Directory.Mode].
const (
	ModePlain    = "ldap"
	ModeTLS      = "ldaps"
	ModeStartTLS = "ldap+starttls"
)

// directoryOptions are the options that both types of directory have in domains.cfg.
const directoryOptions = "server1 server2 port mode secure verify capath cert certkey sslversion base_dn bind_dn " +
	"user_attr user_classes filter group_dn group_classes group_filter group_name_attr case-sensitive " +
	"sync_attributes sync-defaults-options"

// bindPassword is the option with the password of bind_dn. It is kept in a file of its own.
const bindPassword = "password"

// RealmSecretsDir has the secrets of realms.
const RealmSecretsDir = "priv/realm/"

// BindPasswordFile returns the path of a realm's bind password, which is that of Proxmox VE.
func BindPasswordFile(realm string) string { return RealmSecretsDir + realm + ".pw" }

// attributeName matches the attribute names that cannot change the meaning of a search filter.
var attributeName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]*$`)

// Directory has the validated settings of an LDAP or Active Directory realm, with their defaults.
type Directory struct {
	Realm string
	// Domain is appended to the names with which Active Directory users log in. It is empty for LDAP.
	Domain string
	// Servers are tried in order. Each is host:port.
	Servers []string
	Mode    string
	Verify  bool
	// CAPath, Cert and CertKey are paths on the node.
	CAPath, Cert, CertKey string
	MinTLS                string // such as tlsv1_2

	// BaseDN is empty if it is to be queried from the Active Directory server.
	BaseDN, GroupDN           string
	BindDN, Password          string
	UserAttr, GroupAttr       string
	UserClasses, GroupClasses []string
	UserFilter, GroupFilter   string
	// Attributes maps the properties of a user, such as email, to attributes.
	Attributes    map[string]string
	CaseSensitive bool
	SyncDefaults  map[string]string
}

// IsDirectory reports whether the realm is of type LDAP or Active Directory.
func (x Realm) IsDirectory() bool { return x.Type == LDAP || x.Type == AD }

// Directory returns the realm's settings. Its errors name the invalid option.
func (x Realm) Directory() (Directory, error) {
	if !x.IsDirectory() {
		return Directory{}, fmt.Errorf("realm '%s' is of type %s, which does not support user sync; only LDAP and "+
			"Active Directory do", x.Name, x.Type)
	}
	o := x.Options
	d := Directory{
		Realm: x.Name, Verify: o["verify"] != "0", CAPath: o["capath"], Cert: o["cert"], CertKey: o["certkey"],
		MinTLS: o["sslversion"], BaseDN: o["base_dn"], GroupDN: o["group_dn"], BindDN: o["bind_dn"],
		Password: o[bindPassword], UserAttr: o["user_attr"], GroupAttr: cmp.Or(o["group_name_attr"], "cn"),
		UserFilter: o["filter"], GroupFilter: o["group_filter"], CaseSensitive: o["case-sensitive"] != "0",
		UserClasses: pveconf.SplitList(cmp.Or(o["user_classes"], "inetorgperson, posixaccount, person, user")),
		GroupClasses: pveconf.SplitList(
			cmp.Or(o["group_classes"], "groupOfNames, group, univentionGroup, ipausergroup"),
		),
	}
	required := []string{"server1", "base_dn", "user_attr"}
	if x.Type == AD {
		required = []string{"server1", "domain"}
		d.Domain, d.UserAttr = o["domain"], cmp.Or(d.UserAttr, "sAMAccountName")
	}
	examples := map[string]string{
		"server1": "ldap.example.com", "base_dn": "dc=example,dc=com", "user_attr": "uid", "domain": "example.com",
	}
	for _, key := range required {
		if o[key] == "" {
			return d, model.Invalidf(key, "is required for a realm of type %s; use a value such as %s",
				x.Type, examples[key])
		}
	}
	for _, read := range []func(map[string]string) error{
		d.readServers, d.readFiles, d.readAttributes, d.readSyncDefaults,
	} {
		if err := read(o); err != nil {
			return d, err
		}
	}
	return d, nil
}

func (d *Directory) readServers(o map[string]string) error {
	d.Mode = o["mode"]
	if d.Mode == "" && o["secure"] == "1" { // the option's older form
		d.Mode = ModeTLS
	}
	d.Mode = cmp.Or(d.Mode, ModeStartTLS) // StartTLS uses the same port as Proxmox VE's unencrypted default
	port := map[string]string{ModePlain: "389", ModeStartTLS: "389", ModeTLS: "636"}[d.Mode]
	if port == "" {
		return model.Invalidf("mode", "unknown mode '%s'; use ldaps, ldap+starttls or ldap", d.Mode)
	}
	port = cmp.Or(o["port"], port)
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return model.Invalidf("port", "invalid port '%s'; use a number from 1 to 65535", port)
	}
	if !slices.Contains([]string{"", "tlsv1", "tlsv1_1", "tlsv1_2", "tlsv1_3"}, d.MinTLS) {
		return model.Invalidf("sslversion", "unknown version '%s'; use tlsv1_2 or tlsv1_3", d.MinTLS)
	}
	for _, key := range []string{"server1", "server2"} {
		if o[key] != "" {
			d.Servers = append(d.Servers, model.HostPort(o[key], port))
		}
	}
	return nil
}

func (d *Directory) readFiles(o map[string]string) error {
	for _, key := range []string{"capath", "cert", "certkey"} {
		if o[key] != "" && !path.IsAbs(o[key]) {
			return model.Invalidf(key,
				"must be an absolute path that every node has, such as one in /etc/sauh/cluster/priv")
		}
	}
	if (d.Cert == "") != (d.CertKey == "") {
		return model.Invalidf("certkey", "a client certificate needs both cert and certkey")
	}
	return nil
}

func (d *Directory) readAttributes(o map[string]string) error {
	d.Attributes = map[string]string{"firstname": "givenName", "lastname": "sn", "email": "mail"}
	names := map[string][]string{
		"user_attr": {d.UserAttr}, "group_name_attr": {d.GroupAttr},
		"user_classes": d.UserClasses, "group_classes": d.GroupClasses,
	}
	for _, pair := range pveconf.SplitList(o["sync_attributes"]) {
		property, attribute, _ := strings.Cut(pair, "=")
		if !slices.Contains(userProperties(), property) {
			return model.Invalidf("sync_attributes",
				"unknown property '%s'; use pairs such as email=mail, with one of %s",
				property, strings.Join(userProperties(), ", "))
		}
		d.Attributes[property] = attribute
		names["sync_attributes"] = append(names["sync_attributes"], attribute)
	}
	for key, list := range names {
		for _, name := range list {
			if !attributeName.MatchString(name) {
				return model.Invalidf(key, "invalid name '%s'; use letters, digits and '-'", name)
			}
		}
	}
	return nil
}

func (d *Directory) readSyncDefaults(o map[string]string) error {
	const key = "sync-defaults-options"
	props, err := pveconf.ParseProps(key, pveconf.Format{Keys: SyncOptionKeys()}, o[key])
	if err != nil {
		return err
	}
	d.SyncDefaults = map[string]string{}
	for _, name := range SyncOptionKeys() {
		if value, ok := props.Get(name); ok {
			d.SyncDefaults[name] = value
		}
	}
	if _, err := ParseSyncOptions(d.SyncDefaults, nil); err != nil {
		return model.Invalidf(key, "%v", err)
	}
	return nil
}

// Searchable reports whether users can be looked up. Active Directory does not allow that anonymously.
func (d Directory) Searchable() bool { return d.Domain == "" || d.BindDN != "" }

// Warnings describes the risks of the settings.
func (d Directory) Warnings() (out []string) {
	switch {
	case d.Mode == ModePlain:
		out = append(out, "passwords are sent to the directory unencrypted; set mode to ldaps or ldap+starttls")
	case !d.Verify:
		out = append(out,
			"the directory's certificate is not verified, so an impostor can collect passwords; set verify to 1")
	}
	if d.BindDN != "" && d.Password == "" {
		out = append(out, "bind_dn has no password, so the directory cannot be searched; set the password")
	}
	if !d.Searchable() {
		out = append(out, "users who are disabled in the directory keep their sessions and API tokens; set bind_dn")
	}
	if d.BindDN == "" && d.Password != "" {
		out = append(out, "the password is not used without bind_dn; set bind_dn")
	}
	if d.Attributes["keys"] != "" {
		out = append(out, "the property keys is copied, but is no second factor; users add theirs in Sauh")
	}
	return out
}

// LoginName returns the ID of the user who logs in as id. They differ only in a realm that ignores case.
func (b *Database) LoginName(id string) string {
	_, realm, _ := SplitUser(id)
	x, err := b.Realms.Realm(realm)
	if err != nil || !x.IsDirectory() || x.Options["case-sensitive"] != "0" || b.Users[id] != nil {
		return id
	}
	found := ""
	for other := range b.Users {
		if strings.EqualFold(other, id) && strings.HasSuffix(other, "@"+realm) {
			if found != "" {
				return id // the name is ambiguous
			}
			found = other
		}
	}
	return cmp.Or(found, id)
}

// RequiresFactor reports whether a user's directory realm has Proxmox VE's option tfa. Users who needed a second factor
// in Proxmox VE must not get in with only a password.
func (b *Database) RequiresFactor(id string) bool {
	_, realm, _ := SplitUser(id)
	x, err := b.Realms.Realm(realm)
	return err == nil && x.IsDirectory() && x.Options["tfa"] != ""
}
