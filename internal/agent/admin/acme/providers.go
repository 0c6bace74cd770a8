package acme

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/credentials"
	awsroute53 "github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/go-acme/lego/v5/challenge"
	"github.com/go-acme/lego/v5/challenge/dns01"
	"github.com/go-acme/lego/v5/providers/dns/allinkl"
	"github.com/go-acme/lego/v5/providers/dns/cloudflare"
	"github.com/go-acme/lego/v5/providers/dns/cloudns"
	"github.com/go-acme/lego/v5/providers/dns/desec"
	"github.com/go-acme/lego/v5/providers/dns/digitalocean"
	"github.com/go-acme/lego/v5/providers/dns/duckdns"
	"github.com/go-acme/lego/v5/providers/dns/gandiv5"
	"github.com/go-acme/lego/v5/providers/dns/godaddy"
	"github.com/go-acme/lego/v5/providers/dns/hetzner"
	"github.com/go-acme/lego/v5/providers/dns/hostinger"
	"github.com/go-acme/lego/v5/providers/dns/infomaniak"
	"github.com/go-acme/lego/v5/providers/dns/inwx"
	"github.com/go-acme/lego/v5/providers/dns/ionos"
	"github.com/go-acme/lego/v5/providers/dns/ipv64"
	"github.com/go-acme/lego/v5/providers/dns/namecheap"
	"github.com/go-acme/lego/v5/providers/dns/netcup"
	"github.com/go-acme/lego/v5/providers/dns/njalla"
	"github.com/go-acme/lego/v5/providers/dns/ovh"
	"github.com/go-acme/lego/v5/providers/dns/pdns"
	"github.com/go-acme/lego/v5/providers/dns/porkbun"
	"github.com/go-acme/lego/v5/providers/dns/route53"
	"github.com/nrdcg/goacmedns"

	"sauh.dev/sauh/internal/core/acmeconf"
)

// txtRecord adds or removes the record of one DNS-01 challenge.
type txtRecord func(ctx context.Context, add bool) error

// providerRecord manages a challenge's record through the API of one of acmeconf.Providers.
func (s *Service) providerRecord(p acmeconf.Plugin, h *http.Client, domain, token, keyAuth string) (txtRecord, error) {
	// lego finds the zone with one client for the process. A new one follows changes of the zones and of resolv.conf.
	options := dns01.NewOptions()
	if s.d.NameServers != nil {
		options.RecursiveNameservers = s.d.NameServers
	}
	dns01.SetDefaultClient(dns01.NewClient(options))
	// Only an alias moves the record. lego would follow a wildcard CNAME, and has no other switch for that.
	if err := os.Setenv("LEGO_DISABLE_CNAME_SUPPORT", "true"); err != nil {
		return nil, err
	}
	provider, err := newProvider(p.API, p.Data, h)
	if err != nil {
		return nil, withoutCredentials(p, err)
	}
	return func(ctx context.Context, add bool) error {
		if add {
			return withoutCredentials(p, provider.Present(ctx, domain, token, keyAuth))
		}
		return withoutCredentials(p, provider.CleanUp(ctx, domain, token, keyAuth))
	}, nil
}

// withoutCredentials replaces the plugin's settings by their names. Errors quote URLs and responses, and end up in task
// logs and notifications.
func withoutCredentials(p acmeconf.Plugin, err error) error {
	if err == nil {
		return nil
	}
	const shortest = 4 // shorter values are no secrets, and occur in any text
	keys := map[string]string{}
	for key, value := range p.Data {
		if len(value) >= shortest {
			keys[value], keys[url.QueryEscape(value)], keys[url.PathEscape(value)] = key, key, key
		}
	}
	var pairs []string // the longest first, because one value may contain another
	for _, value := range slices.SortedFunc(maps.Keys(keys), func(a, b string) int { return len(b) - len(a) }) {
		pairs = append(pairs, value, "$"+keys[value])
	}
	return errors.New(strings.NewReplacer(pairs...).Replace(err.Error()) + "; check the plugin's data")
}

// newProvider maps Proxmox VE's settings to lego's.
func newProvider(api string, d map[string]string, h *http.Client) (challenge.Provider, error) {
	switch api {
	case "cf":
		c := cloudflare.NewDefaultConfig()
		c.HTTPClient, c.AuthToken, c.AuthKey, c.AuthEmail = h, d["CF_Token"], d["CF_Key"], d["CF_Email"]
		return cloudflare.NewDNSProviderConfig(c)
	case "cloudns":
		c := cloudns.NewDefaultConfig()
		c.HTTPClient = h
		c.AuthID, c.SubAuthID, c.AuthPassword = d["CLOUDNS_AUTH_ID"], d["CLOUDNS_SUB_AUTH_ID"],
			d["CLOUDNS_AUTH_PASSWORD"]
		return cloudns.NewDNSProviderConfig(c)
	case "desec":
		c := desec.NewDefaultConfig()
		c.HTTPClient, c.Token = h, d["DEDYN_TOKEN"]
		return desec.NewDNSProviderConfig(c)
	case "dgon":
		c := digitalocean.NewDefaultConfig()
		c.HTTPClient, c.AuthToken = h, d["DO_API_KEY"]
		return digitalocean.NewDNSProviderConfig(c)
	case "duckdns":
		c := duckdns.NewDefaultConfig()
		c.HTTPClient, c.Token = h, d["DuckDNS_Token"]
		return duckdns.NewDNSProviderConfig(c)
	case "gandi_livedns":
		c := gandiv5.NewDefaultConfig()
		c.HTTPClient, c.PersonalAccessToken, c.APIKey = h, d["GANDI_LIVEDNS_TOKEN"], d["GANDI_LIVEDNS_KEY"]
		return gandiv5.NewDNSProviderConfig(c)
	case "gd":
		c := godaddy.NewDefaultConfig()
		c.HTTPClient, c.APIKey, c.APISecret = h, d["GD_Key"], d["GD_Secret"]
		return godaddy.NewDNSProviderConfig(c)
	case "hetzner", "hetznercloud":
		c := hetzner.NewDefaultConfig()
		c.HTTPClient, c.APIToken, c.APIKey = h, d["HETZNER_TOKEN"], d["HETZNER_Token"] //nolint:staticcheck // old API
		return hetzner.NewDNSProviderConfig(c)
	case "hostinger":
		c := hostinger.NewDefaultConfig()
		c.HTTPClient, c.APIToken = h, d["HOSTINGER_Token"]
		return hostinger.NewDNSProviderConfig(c)
	case "infomaniak":
		c := infomaniak.NewDefaultConfig()
		c.HTTPClient, c.AccessToken = h, d["INFOMANIAK_API_TOKEN"]
		return infomaniak.NewDNSProviderConfig(c)
	case "ionos":
		c := ionos.NewDefaultConfig()
		c.HTTPClient, c.APIKey = h, d["IONOS_PREFIX"]+"."+d["IONOS_SECRET"]
		return ionos.NewDNSProviderConfig(c)
	case "ipv64":
		c := ipv64.NewDefaultConfig()
		c.HTTPClient, c.APIKey = h, d["IPv64_Token"]
		return ipv64.NewDNSProviderConfig(c)
	case "kas":
		c := allinkl.NewDefaultConfig()
		c.HTTPClient, c.Login, c.Password = h, d["KAS_Login"], d["KAS_Authdata"]
		return allinkl.NewDNSProviderConfig(c)
	case "netcup":
		c := netcup.NewDefaultConfig()
		c.HTTPClient, c.Customer, c.Key, c.Password = h, d["NC_CID"], d["NC_Apikey"], d["NC_Apipw"]
		return netcup.NewDNSProviderConfig(c)
	case "njalla":
		c := njalla.NewDefaultConfig()
		c.HTTPClient, c.Token = h, d["NJALLA_Token"]
		return njalla.NewDNSProviderConfig(c)
	case "porkbun":
		c := porkbun.NewDefaultConfig()
		c.HTTPClient, c.APIKey, c.SecretAPIKey = h, d["PORKBUN_API_KEY"], d["PORKBUN_SECRET_API_KEY"]
		return porkbun.NewDNSProviderConfig(c)
	}
	return newIrregularProvider(api, d, h)
}

// newIrregularProvider is newProvider for the APIs whose settings need more than a new name.
func newIrregularProvider(api string, d map[string]string, h *http.Client) (_ challenge.Provider, err error) {
	switch api {
	case "acmedns":
		base := cmp.Or(d["ACMEDNS_BASE_URL"], strings.TrimSuffix(d["ACMEDNS_UPDATE_URL"], "/update"),
			"https://auth.acme-dns.io")
		client, err := goacmedns.NewClient(base, goacmedns.WithHTTPClient(h))
		return acmeDNS{client, goacmedns.Account{
			Username: d["ACMEDNS_USERNAME"], Password: d["ACMEDNS_PASSWORD"], SubDomain: d["ACMEDNS_SUBDOMAIN"],
		}}, err
	case "aws": // the SDK's default client would look for credentials on the node and at a metadata service
		c := route53.NewDefaultConfig()
		c.Client = awsroute53.New(awsroute53.Options{
			Region: "us-east-1", HTTPClient: h,
			Credentials: credentials.NewStaticCredentialsProvider(d["AWS_ACCESS_KEY_ID"], d["AWS_SECRET_ACCESS_KEY"],
				""),
		})
		return route53.NewDNSProviderConfig(c)
	case "inwx": // it takes no HTTP client
		c := inwx.NewDefaultConfig()
		c.Username, c.Password, c.SharedSecret = d["INWX_User"], d["INWX_Password"], d["INWX_Shared_Secret"]
		return inwx.NewDNSProviderConfig(c)
	case "namecheap":
		c := namecheap.NewDefaultConfig()
		c.HTTPClient, c.APIUser, c.APIKey = h, d["NAMECHEAP_USERNAME"], d["NAMECHEAP_API_KEY"]
		if source, err := netip.ParseAddr(d["NAMECHEAP_SOURCEIP"]); err == nil { // otherwise lego asks Namecheap
			c.ClientIP = source.String()
		}
		return namecheap.NewDNSProviderConfig(c)
	case "ovh":
		c := ovh.NewDefaultConfig()
		c.HTTPClient, c.APIEndpoint = h, cmp.Or(d["OVH_END_POINT"], "ovh-eu")
		c.ApplicationKey, c.ApplicationSecret, c.ConsumerKey = d["OVH_AK"], d["OVH_AS"], d["OVH_CK"]
		return ovh.NewDNSProviderConfig(c)
	case "pdns":
		c := pdns.NewDefaultConfig()
		c.HTTPClient, c.APIKey, c.APIVersion = h, d["PDNS_Token"], 1
		c.ServerName = cmp.Or(d["PDNS_ServerId"], c.ServerName)
		if c.Host, err = url.Parse(d["PDNS_Url"]); err != nil {
			return nil, err
		}
		return pdns.NewDNSProviderConfig(c)
	}
	return nil, fmt.Errorf("unsupported DNS API %q", api)
}

// acmeDNS updates an existing account. lego's provider would keep accounts in a file of its own.
type acmeDNS struct {
	client  *goacmedns.Client
	account goacmedns.Account
}

func (a acmeDNS) Present(ctx context.Context, domain, _, keyAuth string) error {
	return a.client.UpdateTXTRecord(ctx, a.account, dns01.GetChallengeInfo(ctx, domain, keyAuth).Value)
}

// CleanUp leaves the record, because acme-dns can only overwrite it.
func (acmeDNS) CleanUp(context.Context, string, string, string) error { return nil }
