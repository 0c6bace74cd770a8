// Package acmeconf reads Proxmox VE's ACME settings: a node's options acme and acmedomainN, and the challenge plugins.
// Its errors never quote a plugin's data, which has credentials.
package acmeconf

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	// Dir has a file for each account, and [PluginsFile].
	Dir         = "priv/acme/"
	PluginsFile = Dir + "plugins.cfg"
	// DefaultAccount and Standalone are used where no account or plugin is named. Standalone answers HTTP-01.
	DefaultAccount, Standalone = "default", "standalone"
	// MaxDomains is the number of acmedomainN options.
	MaxDomains = 6
)

var id = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_-]{1,63}$`)

// CheckID validates the name of an account or a plugin.
func CheckID(param, name string) error {
	if !id.MatchString(name) {
		return model.Invalidf(param, "invalid name %q; start with a letter, followed by letters, digits, '-' or '_'",
			name)
	}
	return nil
}

// Request describes a certificate.
type Request struct {
	Account string
	Domains []Domain
}

// Domain is a name in a certificate, and how it is validated.
type Domain struct {
	Name, Plugin string
	// Alias, if set, is the domain to which a CNAME delegates the DNS challenge.
	Alias string
}

// Names returns the names of the domains.
func (r Request) Names() (names []string) {
	for _, d := range r.Domains {
		names = append(names, d.Name)
	}
	return names
}

// NodeKeys lists the ACME options of a node.
func NodeKeys() []string {
	keys := []string{"acme"}
	for i := range MaxDomains {
		keys = append(keys, "acmedomain"+strconv.Itoa(i))
	}
	return keys
}

// NewDomain validates a domain. param names the parameter in the error.
func NewDomain(param, name, plugin, alias string) (d Domain, err error) {
	d.Plugin = cmp.Or(plugin, Standalone)
	if strings.HasPrefix(name, "*") {
		return d, model.Invalidf(param, "wildcards are not supported; list each name")
	}
	if d.Name, err = floating.ParseName(param, name); err != nil {
		return d, err
	}
	if alias != "" {
		if d.Plugin == Standalone {
			return d, model.Invalidf(param, "an alias needs a DNS plugin")
		}
		if _, err := floating.ParseName(param, strings.ReplaceAll(alias, "_", "x")); err != nil {
			return d, model.Invalidf(param, "the alias %q is not a full DNS name", alias)
		}
		d.Alias = strings.TrimSuffix(strings.ToLower(alias), ".")
	}
	return d, CheckID(param, d.Plugin)
}

// ParseNode reads the ACME options among a node's. The request has no domains if the node does not use ACME.
func ParseNode(options map[string]string) (Request, error) {
	props, err := pveconf.ParseProps("acme", pveconf.Format{Keys: []string{"account", "domains"}}, options["acme"])
	get := func(key string) string { value, _ := props.Get(key); return value }
	r := Request{Account: cmp.Or(get("account"), DefaultAccount)}
	if err = cmp.Or(err, CheckID("acme", r.Account)); err != nil {
		return r, err
	}
	add := func(key, name, plugin, alias string) error {
		d, err := NewDomain(key, name, plugin, alias)
		if err == nil && slices.Contains(r.Names(), d.Name) {
			return model.Invalidf(key, "the domain %s is listed twice; remove one", d.Name)
		}
		r.Domains = append(r.Domains, d)
		return err
	}
	for _, name := range pveconf.SplitList(get("domains")) {
		if err := add("acme", name, "", ""); err != nil {
			return r, err
		}
	}
	format := pveconf.Format{Default: "domain", Keys: []string{"domain", "plugin", "alias"}}
	for _, key := range NodeKeys()[1:] {
		if options[key] == "" {
			continue
		}
		if props, err = pveconf.ParseProps(key, format, options[key]); err == nil {
			err = add(key, get("domain"), get("plugin"), get("alias"))
		}
		if err != nil {
			return r, err
		}
	}
	return r, nil
}

// RenewalTime returns when a third of a certificate's lifetime is left, which is 30 days of 90.
func RenewalTime(notBefore, notAfter time.Time) time.Time {
	return notAfter.Add(-notAfter.Sub(notBefore) / 3)
}
