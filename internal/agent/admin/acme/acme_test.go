package acme_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"sauh.dev/sauh/internal/agent/admin/acme"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

type fixture struct {
	*agenttest.Node
	t       *testing.T
	pebble  pebble
	dnsPort int
	service *acme.Service
	own     *certs.Custom
	address api.ClusterAddressStatus
	posted  []notify.Notification
}

func newFixture(t *testing.T, requireEAB bool) *fixture {
	s := &fixture{Node: agenttest.NewNode(t), t: t, dnsPort: startBIND(t)}
	httpPort := freePort(t)
	s.pebble = startPebble(t, s.dnsPort, httpPort, requireEAB)
	self := testutil.Value(certs.SelfSigned("n1", nil, time.Now()))(t)
	s.own = testutil.Value(certs.LoadCustom(filepath.Join(t.TempDir(), "own.pem"), self.Cert))(t)
	m := s.Member
	s.service = acme.New(acme.Deps{
		Node: "n1", Log: m.Log, Store: m.Store, Cache: m.Cache, Tasks: s.Agent.Tasks, NodeCert: s.own,
		Config:  m.Backend.NodeConfig,
		Address: func() api.ClusterAddressStatus { return s.address }, CABundle: s.pebble.bundle,
		Post: func(_ context.Context, n notify.Notification) error {
			s.posted = append(s.posted, n)
			return nil
		},
		NameServers: []string{fmt.Sprint("127.0.0.1:", s.dnsPort)},
		HTTPAddress: fmt.Sprint("127.0.0.1:", httpPort),
	})
	m.Backend.ACME = s.service
	if !requireEAB {
		s.run("sauh acme account add --contact admin@example.com --accept-tos --directory DIRECTORY => account " +
			"default added")
	}
	return s
}

func (s *fixture) run(table string) {
	s.t.Helper()
	clitest.Run(s.t, s.Member.Backend, strings.ReplaceAll(table, "DIRECTORY", s.pebble.URL+"/dir"))
}

func (s *fixture) file(text string) string { return writeFile(s.t, s.t.TempDir(), "file", text) }

// nsupdate returns a file with the data of a DNS plugin that uses the given TSIG key.
func (s *fixture) nsupdate(key string) string {
	return s.file(fmt.Sprintf("# primary\r\nNSUPDATE_SERVER=127.0.0.1\r\nexport NSUPDATE_SERVER_PORT=\"%d\"\r\n%s\r\n",
		s.dnsPort, key))
}

// verifiedSerial checks that a client which trusts Pebble's root accepts the certificate for the name, and returns its
// serial number.
func (s *fixture) verifiedSerial(cert *tls.Certificate, name string) string {
	s.t.Helper()
	if cert == nil {
		s.t.Fatalf("%s has no certificate", name)
	}
	chain := x509.NewCertPool()
	for _, der := range cert.Certificate[1:] {
		chain.AddCert(testutil.Value(x509.ParseCertificate(der))(s.t))
	}
	testutil.Value(cert.Leaf.Verify(x509.VerifyOptions{
		DNSName: name, Roots: s.pebble.roots, Intermediates: chain,
	}))(s.t)
	return cert.Leaf.SerialNumber.String()
}

func (s *fixture) nodeSerial(name string) string {
	s.t.Helper()
	return s.verifiedSerial(testutil.Value(s.own.For(&tls.ClientHelloInfo{ServerName: name}))(s.t), name)
}

func TestHTTPChallengeRenewsCertificateOrKeepsOldOneOnFailure(t *testing.T) {
	s := newFixture(t, false)
	s.run(`
! sauh node certificate order n1 => has no ACME domain
! sauh node certificate order n1 --domain n1 => not a full DNS name
! sauh node certificate order n1 --domain n1.example.test --plugin cloudflare => plugin 'cloudflare' does not exist
! sauh node certificate order n1 --domain n1.example.test --account other => acme account add.*has saved the new domains
! pvesh set /nodes/n1/config --acmedomain1 n1.example.test => listed twice
! sauh node certificate order n1 --domain unknown.example.test => must lead to port 80 of node n1
sauh node certificate order n1 --domain N1.example.test => validating n1.example.test by http-01.*installed on node n1
pvesh get /nodes/n1/config => domain=n1.example.test
! sauh node certificate order n1 => use force
! pvesh set /nodes/n1/certificates/acme/certificate => not due for renewal`)
	first, leaf := s.nodeSerial("n1.example.test"), s.own.Leaf()
	s.service.RenewDue(t.Context(), leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore)/2))
	if s.nodeSerial("n1.example.test") != first {
		t.Error("the certificate was renewed too early")
	}
	late := leaf.NotAfter.Add(-48 * time.Hour)
	s.service.RenewDue(t.Context(), late)
	second := s.nodeSerial("n1.example.test")
	if second == first || s.posted != nil {
		t.Fatalf("the certificate was not renewed: %v", s.posted)
	}
	s.pebble.Close()
	for _, after := range []time.Duration{0, time.Hour, 25 * time.Hour} {
		s.service.RenewDue(t.Context(), late.Add(after))
	}
	if s.nodeSerial("n1.example.test") != second || len(s.posted) != 2 ||
		!strings.Contains(s.posted[0].Message, "stays in use") {
		t.Errorf("after failed renewals, the notifications are %+v", s.posted)
	}
	served := testutil.Value(s.own.For(&tls.ClientHelloInfo{ServerName: "n1.example.test"}))(t)
	uploaded := testutil.Value(certs.EncodeWithKey(*served))(t)
	testutil.Must(t, s.own.Set(uploaded, uploaded))
	if s.service.RenewDue(t.Context(), late.Add(100*time.Hour)); len(s.posted) != 2 {
		t.Error("the renewal of an uploaded certificate was attempted")
	}
}

func TestDNSChallengeUsesNSUpdate(t *testing.T) {
	s := newFixture(t, false)
	const order = "sauh node certificate order n1 --force --plugin dns --domain "
	s.run(`
! sauh acme plugin add dns --api azure --data ` + s.file("CF_Token=x") + ` => use nsupdate for RFC 2136, or hook
! sauh acme plugin add dns --api nsupdate --data ` + s.file("hush") + ` => line 1 is not of the form NAME=VALUE\n\z
! sauh acme plugin add dns --api nsupdate --data ` + s.nsupdate("") + ` => add either NSUPDATE_TSIG
! sauh acme plugin add dns --api nsupdate --data ` + s.nsupdate("NSUPDATE_TSIG=md5:acme:hush") + ` => invalid TSIG key
sauh acme plugin add dns --api nsupdate --validation-delay 0 --data ` +
		s.nsupdate("NSUPDATE_TSIG=hmac-sha256:acme:d3Jvbmc=") + `
! ` + order + `hidden.example.test => check the TSIG key
sauh acme plugin set dns --data ` + s.nsupdate("NSUPDATE_TSIG=hmac-sha256:acme:"+tsigSecret) + `
! ` + order + `n1.other.test => has no zone
` + order + `hidden.example.test,n1.example.test => by dns-01`)
	if s.nodeSerial("hidden.example.test") != s.nodeSerial("n1.example.test") {
		t.Error("the names have different certificates")
	}
	if left := testutil.Value(lookup(s.dnsPort, "_acme-challenge.hidden.example.test.",
		dns.TypeTXT))(t); len(left) > 0 {
		t.Errorf("the zone still has %v", left)
	}
	s.run(`sauh acme plugin set dns --data ` + s.nsupdate("NSUPDATE_KEY="+s.file(keyFile)) + `
` + order + `delegated.example.test --alias proofs.example.test => _acme-challenge.proofs.example.test`)
	s.nodeSerial("delegated.example.test")
	serial := s.own.Leaf().SerialNumber
	s.run("sauh node certificate revoke n1\n! sauh acme plugin remove standalone => built in\n" +
		"sauh acme plugin remove dns")
	if s.own.Leaf() != nil || s.pebble.store.GetRevokedCertificateBySerial(serial) == nil {
		t.Error("the certificate was not revoked and removed")
	}
}

func TestClusterCertificateUsesDNSHookAndIsRenewedByOneNode(t *testing.T) {
	s := newFixture(t, false)
	hook := s.file(`#!/bin/sh
[ "$TOKEN" = ` + tsigSecret + ` ] || { echo "token $TOKEN is refused" >&2; exit 1; }
[ $1 = present ] && verb=add || verb=delete
printf 'server 127.0.0.1 %s\nzone example.test\nupdate %s %s 60 TXT "%s"\nsend\n' $PORT $verb $2 "$3" | nsupdate -v -y hmac-sha256:acme:$TOKEN
`)
	data := func(token string) string {
		return s.file(fmt.Sprintf("HOOK=%s\nPORT=%d\nTOKEN=%s\n", hook, s.dnsPort, token))
	}
	s.run("! sauh cluster certificate order => has no DNS name")
	s.address = api.ClusterAddressStatus{Name: "cloud.example.test", Holder: "n1"}
	s.run(`sauh acme plugin add script --api hook --validation-delay 0 --data ` + data("hush-hush") + `
! sauh cluster certificate order --plugin script => status 1; run it by hand[^\n]*\n\z
sauh cluster certificate show => has no trusted certificate
sauh acme plugin set script --data ` + data(tsigSecret) + `
sauh cluster certificate order --plugin script => installed on all nodes
sauh cluster certificate show => cloud.example.test.*Pebble.*script`)
	serial := func() string { return s.verifiedSerial(s.service.ForName(s.address.Name), s.address.Name) }
	first, due := serial(), time.Unix(s.service.ClusterCertificate().Renewal+1, 0)
	s.address.Holder = "n2"
	if s.service.RenewDue(t.Context(), due); serial() != first || s.service.ForName("n1") != nil {
		t.Error("a node other than the holder renewed the certificate, or it is used for other names")
	}
	s.address.Holder = "n1"
	if s.service.RenewDue(t.Context(), due); serial() == first {
		t.Errorf("the holder has not renewed the certificate: %v", s.posted)
	}
	s.address.Name = "renamed.example.test"
	s.service.RenewDue(t.Context(), time.Now())
	serial()
	s.run("sauh cluster certificate revoke")
	if s.service.RenewDue(t.Context(), due); s.service.ForName(s.address.Name) != nil {
		t.Error("a revoked certificate was renewed")
	}

	admin := api.WithUser(t.Context(), "admin@pve")
	edit := api.Edit{Set: map[string]string{"data": base64.StdEncoding.EncodeToString([]byte("HOOK=/bin/true"))}}
	testutil.WantErrorWith(t, s.service.EditACMEPlugin(admin, "script", "", edit), model.ErrForbidden, "only root@pam")
	edit.Set["api"] = "hook"
	testutil.WantErrorWith(t, s.service.EditACMEPlugin(admin, "mine", "dns", edit), model.ErrForbidden, "only root@pam")
}

func TestAccountAndPluginSecretsAreNotExposed(t *testing.T) {
	s := newFixture(t, true)
	const add = "sauh acme account add corp --contact admin@example.com --directory "
	key := base64.RawURLEncoding.EncodeToString([]byte("hush-hush-hush-hush-hush-hush-hush"))
	testutil.Must(t, s.pebble.store.AddExternalAccountKeyByID("kid", key))
	s.run(`
! ` + add + `DIRECTORY => add --accept-tos
! ` + add + `http://127.0.0.1/dir => must be an https URL
! ` + add + `DIRECTORY/wrong => is not an ACME directory
! ` + add + `DIRECTORY --accept-tos => requires external account binding
! pvesh create /cluster/acme/account --contact admin@example.com --directory DIRECTORY => read the terms of service`)
	var log, responses strings.Builder
	handler := server.New(s.Member.Backend, server.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	terms := testutil.Value(s.service.ACMEMeta(t.Context(), s.pebble.URL+"/dir"))(t).TermsOfService
	data := base64.StdEncoding.EncodeToString([]byte("HOOK=/bin/true\nTOKEN=hush"))
	for _, request := range []string{
		"POST account?name=corp&contact=admin@example.com&eab-kid=kid&eab-hmac-key=" + key + "&directory=" +
			s.pebble.URL +
			"/dir&tos_url=" + strings.NewReplacer("%", "%25").Replace(terms),
		"PUT account/corp?contact=ops@example.com", "GET account", "GET account/corp",
		"POST plugins?id=dns&type=dns&api=hook&data=" + data, "GET plugins", "GET plugins/dns",
	} {
		method, path, _ := strings.Cut(request, " ")
		w := httptest.NewRecorder()
		handler.ServeHTTP(w,
			httptest.NewRequestWithContext(rest.WithLocal(t.Context()), method, "/api2/json/cluster/acme/"+path, nil))
		if s.WaitForTasks(); w.Code != 200 {
			t.Fatalf("%s: %s", request, w.Body)
		}
		responses.WriteString(w.Body.String())
	}
	for _, secret := range []string{key, data, "PRIVATE KEY", "hush"} {
		if strings.Contains(log.String()+responses.String(), secret) {
			t.Errorf("%q is visible in:\n%s%s", secret, &log, &responses)
		}
	}
	s.run(`sauh acme account list => corp +ops@example.com
! ` + add + `DIRECTORY --accept-tos => already exists
sauh acme account remove corp
! sauh acme account remove corp => does not exist`)
	testutil.Must(t, os.Remove(s.pebble.bundle))
	s.run("! " + add + "DIRECTORY => update-ca-certificates")
}
