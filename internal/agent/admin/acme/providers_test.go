package acme_test

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"sauh.dev/sauh/internal/agent/admin/acme"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// refusing is a provider that refuses each request and quotes it in the response. It opens no connection.
type refusing struct {
	mu       sync.Mutex
	requests string
}

func (p *refusing) RoundTrip(r *http.Request) (*http.Response, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	dump, err := httputil.DumpRequest(r, true)
	p.requests += r.URL.String() + "\n" + string(dump)
	w := httptest.NewRecorder()
	if strings.HasSuffix(r.URL.Path, "/auth/time") { // OVH's client signs with it
		fmt.Fprint(w, time.Now().Unix())
	} else {
		http.Error(w, string(dump), http.StatusForbidden)
	}
	response := w.Result()
	response.Request = r
	return response, err
}

func TestEachProviderGetsItsCredentialsAndNoErrorShowsThem(t *testing.T) {
	s := newFixture(t, true)
	plain := map[string]string{"PDNS_Url": "http://pdns.example.test", "NAMECHEAP_SOURCEIP": "192.0.2.1"}
	onlySigns := map[string]bool{"AWS_SECRET_ACCESS_KEY": true, "OVH_AS": true}
	for _, provider := range acmeconf.Providers() {
		for set := range strings.SplitSeq(provider.Required, " or ") {
			data := "NAMECHEAP_SOURCEIP=" + plain["NAMECHEAP_SOURCEIP"] + "\n"
			for key := range strings.FieldsSeq(set) {
				data += key + "=" + cmp.Or(plain[key], "hush"+key) + "\n"
			}
			p := testutil.Value(acmeconf.ParsePlugin(pveconf.Section{Type: "dns", ID: "dns"}.With("api", provider.ID).
				With("data", base64.StdEncoding.EncodeToString([]byte(data)))))(t)
			api := new(refusing)
			change := testutil.Value(s.service.ProviderRecord(p, &http.Client{Transport: api}, "n1.example.test"))(t)
			if provider.ID == "inwx" {
				continue // its client cannot be replaced, and would contact INWX
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			err := change(ctx, true)
			cancel()
			if err == nil || strings.Contains(err.Error(), "hush") {
				t.Errorf("%s: got %v", provider.ID, err)
			}
			for key := range strings.FieldsSeq(set) {
				if !strings.Contains(api.requests, p.Data[key]) && !onlySigns[key] {
					t.Errorf("%s: %s was not sent: %v\n%s", provider.ID, key, err, api.requests)
				}
			}
		}
	}
}

func TestASecretThatContainsAnotherSettingIsHiddenCompletely(t *testing.T) {
	p := acmeconf.Plugin{Data: map[string]string{"USER": "anna", "KEY": "anna-hush", "PASSWORD": "hush anna"}}
	for range 100 { // a map has no order
		got := acme.WithoutCredentials(p, errors.New("anna, anna-hush, hush+anna")).Error()
		if !strings.HasPrefix(got, "$USER, $KEY, $PASSWORD;") {
			t.Fatal(got)
		}
	}
}

func TestAProviderDoesNotFollowAWildcardCNAME(t *testing.T) {
	s, api := newFixture(t, true), new(refusing)
	p := acmeconf.Plugin{API: "dgon", Data: map[string]string{"DO_API_KEY": "hush"}}
	change := testutil.Value(s.service.ProviderRecord(p, &http.Client{Transport: api}, "a.wild.example.test"))(t)
	if err := change(t.Context(), true); !strings.Contains(api.requests, "_acme-challenge.a.wild") {
		t.Errorf("%v\n%s", err, api.requests)
	}
}

func TestALLINKLTakesOnlyAPlainPassword(t *testing.T) {
	parse := func(authType string) error {
		data := base64.StdEncoding.EncodeToString([]byte("KAS_Login=a\nKAS_Authdata=b\nKAS_Authtype=" + authType))
		_, err := acmeconf.ParsePlugin(pveconf.Section{Type: "dns", ID: "dns"}.With("api", "kas").With("data", data))
		return err
	}
	testutil.Must(t, parse("plain"))
	testutil.WantErrorWith(t, parse("sha1"), model.ErrInvalid, "KAS_Authtype=plain")
}

// powerDNS serves the part of PowerDNS's API that lego uses, and passes the changes on to BIND.
func (s *fixture) powerDNS(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("X-API-Key") != "hush-token" {
		http.Error(w, `{"error":"Unauthorized"}`, http.StatusUnauthorized)
		return
	}
	var change struct {
		RRSets []struct {
			Name    string
			Records []struct{ Content string }
		}
	}
	if r.Method != http.MethodPatch || json.NewDecoder(r.Body).Decode(&change) != nil {
		var sets []string
		for _, name := range []string{"_acme-challenge.n1.example.test.", "_acme-challenge.proofs.example.test."} {
			for _, record := range testutil.Value(lookup(s.dnsPort, name, dns.TypeTXT))(s.t) {
				sets = append(sets, fmt.Sprintf(`{"name":%q,"type":"TXT","records":[{"content":"\"%s\""}]}`, name,
					record.(*dns.TXT).Txt[0]))
			}
		}
		fmt.Fprintf(w, `{"id":"example.test.","name":"example.test.","kind":"Native","rrsets":[%s]}`,
			strings.Join(sets, ","))
		return
	}
	update := new(dns.Msg).SetUpdate("example.test.")
	for _, set := range change.RRSets {
		update.RemoveRRset([]dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: set.Name, Rrtype: dns.TypeTXT}}})
		for _, record := range set.Records {
			update.Insert([]dns.RR{testutil.Value(dns.NewRR(set.Name + " 60 TXT " + record.Content))(s.t)})
		}
	}
	update.SetTsig("acme.", dns.HmacSHA256, 300, time.Now().Unix())
	client := &dns.Client{Net: "tcp", TsigSecret: map[string]string{"acme.": tsigSecret}}
	if _, _, err := client.Exchange(update, fmt.Sprint("127.0.0.1:", s.dnsPort)); err != nil {
		s.t.Error(err)
	}
	w.WriteHeader(http.StatusNoContent)
}

func TestACertificateIsOrderedWithPvenodeThroughAProvidersAPI(t *testing.T) {
	s := newFixture(t, false)
	api := httptest.NewServer(http.HandlerFunc(s.powerDNS))
	defer api.Close()
	data := func(token string) string { return s.file("PDNS_Url=" + api.URL + "\nPDNS_Token=" + token + "\n") }
	s.run(`
pvenode acme account list => \Adefault\n\z
! pvenode acme plugin add dns cloudflare --api cf --data ` + s.file("CF_Key=k") + ` => for CF_Token or CF_Key CF_Email
pvenode acme plugin add dns cloudflare --api cf --data ` + s.file("CF_Token=t\nCF_Account_ID=a") + `
pvenode acme plugin add dns power --api pdns --validation-delay 0 --data ` + data("hush-wrong") + `
pvenode config set --acmedomain0 n1.example.test,plugin=power
pvenode config set --acmedomain1 delegated.example.test,plugin=power,alias=proofs.example.test
! pvenode acme cert order => check the plugin's data
pvenode acme plugin set power --data ` + data("hush-token") + `
pvenode acme cert order => Task OK`)
	if s.nodeSerial("n1.example.test") != s.nodeSerial("delegated.example.test") {
		t.Error("the names have different certificates")
	}
	if left := testutil.Value(lookup(s.dnsPort, "_acme-challenge.n1.example.test.", dns.TypeTXT))(t); len(left) > 0 {
		t.Errorf("the zone still has %v", left)
	}
}
