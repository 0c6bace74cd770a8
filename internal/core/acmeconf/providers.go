package acmeconf

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Provider is the API of a DNS provider. Its ID and the names of its settings are those of Proxmox VE's plugin.
type Provider struct {
	ID, Name string
	// Required lists the settings that a plugin needs, with " or " between alternative sets.
	Required string
	// Optional also has the settings that Proxmox VE's plugin needs for what Sauh looks up itself.
	Optional string
}

// Providers returns the supported providers, by ID.
func Providers() []Provider {
	return []Provider{
		{
			"acmedns", "acme-dns", "ACMEDNS_USERNAME ACMEDNS_PASSWORD ACMEDNS_SUBDOMAIN",
			"ACMEDNS_BASE_URL ACMEDNS_UPDATE_URL",
		},
		{"aws", "Amazon Route 53", "AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY", ""},
		{"cf", "Cloudflare", "CF_Token or CF_Key CF_Email", "CF_Account_ID CF_Zone_ID"},
		{
			"cloudns", "ClouDNS", "CLOUDNS_AUTH_ID CLOUDNS_AUTH_PASSWORD or CLOUDNS_SUB_AUTH_ID CLOUDNS_AUTH_PASSWORD",
			"",
		},
		{"desec", "deSEC", "DEDYN_TOKEN", "DEDYN_NAME"},
		{"dgon", "DigitalOcean", "DO_API_KEY", ""},
		{"duckdns", "Duck DNS", "DuckDNS_Token", ""},
		{"gandi_livedns", "Gandi LiveDNS", "GANDI_LIVEDNS_TOKEN or GANDI_LIVEDNS_KEY", ""},
		{"gd", "GoDaddy", "GD_Key GD_Secret", ""},
		{"hetzner", "Hetzner DNS Console", "HETZNER_Token", ""},
		{"hetznercloud", "Hetzner Cloud", "HETZNER_TOKEN", ""},
		{"hostinger", "Hostinger", "HOSTINGER_Token", ""},
		{"infomaniak", "Infomaniak", "INFOMANIAK_API_TOKEN", ""},
		{"inwx", "INWX", "INWX_User INWX_Password", "INWX_Shared_Secret"},
		{"ionos", "IONOS", "IONOS_PREFIX IONOS_SECRET", ""},
		{"ipv64", "IPv64", "IPv64_Token", ""},
		{"kas", "ALL-INKL", "KAS_Login KAS_Authdata", "KAS_Authtype"},
		{"namecheap", "Namecheap", "NAMECHEAP_USERNAME NAMECHEAP_API_KEY", "NAMECHEAP_SOURCEIP"},
		{"netcup", "netcup", "NC_CID NC_Apikey NC_Apipw", ""},
		{"njalla", "Njalla", "NJALLA_Token", ""},
		{"ovh", "OVHcloud", "OVH_AK OVH_AS OVH_CK", "OVH_END_POINT"},
		{"pdns", "PowerDNS", "PDNS_Url PDNS_Token", "PDNS_ServerId"},
		{"porkbun", "Porkbun", "PORKBUN_API_KEY PORKBUN_SECRET_API_KEY", ""},
	}
}

func providerOf(id string) (Provider, bool) {
	all := Providers()
	if i := slices.IndexFunc(all, func(p Provider) bool { return p.ID == id }); i >= 0 {
		return all[i], true
	}
	return Provider{}, false
}

// Keys returns the names of all settings.
func (p Provider) Keys() []string {
	keys := strings.Fields(strings.ReplaceAll(p.Required, " or ", " ") + " " + p.Optional)
	slices.Sort(keys)
	return slices.Compact(keys)
}

func (p Provider) check(data map[string]string) error {
	if authType := data["KAS_Authtype"]; p.ID == "kas" && authType != "" && authType != "plain" {
		return model.Invalidf("data", "use KAS_Authtype=plain, with the password itself in KAS_Authdata")
	}
	for set := range strings.SplitSeq(p.Required, " or ") {
		if !slices.ContainsFunc(strings.Fields(set), func(key string) bool { return data[key] == "" }) {
			return nil
		}
	}
	return model.Invalidf("data", "%s needs a line NAME=VALUE for %s", p.Name, p.Required)
}

// unread returns the number of settings in data that the provider does not have. Their names may be mistyped secrets.
func (p Provider) unread(data map[string]string) int {
	return len(slices.DeleteFunc(slices.Collect(maps.Keys(data)), func(key string) bool {
		return slices.Contains(p.Keys(), key)
	}))
}

func unsupportedAPI(id string) error {
	var ids []string
	for _, p := range Providers() {
		ids = append(ids, p.ID)
	}
	return model.Invalidf("api", "unsupported DNS API %q; use nsupdate for RFC 2136, or hook with a program that "+
		"calls your provider, or one of %s", id, strings.Join(ids, ", "))
}
