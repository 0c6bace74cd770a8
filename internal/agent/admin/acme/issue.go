package acme

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/acme"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/host/wait"
)

// order is a certificate request, together with its account's client and its plugins.
type order struct {
	acmeconf.Request
	client  *acme.Client
	plugins map[string]acmeconf.Plugin
}

func (s *Service) prepare(r acmeconf.Request) (o order, err error) {
	o = order{Request: r, plugins: map[string]acmeconf.Plugin{}}
	o.client, _, err = s.login(r.Account)
	for _, d := range r.Domains {
		if err == nil {
			o.plugins[d.Plugin], err = s.plugin(d.Plugin)
		}
	}
	return o, err
}

// issue obtains a certificate with a new key, and returns both as PEM.
func (s *Service) issue(ctx context.Context, t *task.Task, o order) ([]byte, error) {
	select {
	case s.ordering <- struct{}{}:
		defer func() { <-s.ordering }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	limit := taskTimeout
	for _, d := range o.Domains {
		limit += o.plugins[d.Plugin].Delay
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	t.Logf("ordering a certificate for %s from %s", strings.Join(o.Names(), ", "), o.client.DirectoryURL)
	placed, err := o.client.AuthorizeOrder(ctx, acme.DomainIDs(o.Names()...))
	if err != nil {
		return nil, fmt.Errorf("place the order: %w", err)
	}
	for _, url := range placed.AuthzURLs {
		if err := s.authorize(ctx, t, o, url); err != nil {
			return nil, err
		}
	}
	cert, err := finalize(ctx, o, placed)
	if err != nil {
		return nil, fmt.Errorf("obtain the certificate: %w", err)
	}
	t.Logf("the certificate is valid until %s, and is renewed automatically",
		cert.Leaf.NotAfter.UTC().Format(time.DateOnly))
	return certs.EncodeWithKey(cert)
}

func finalize(ctx context.Context, o order, placed *acme.Order) (cert tls.Certificate, err error) {
	if _, err := o.client.WaitOrder(ctx, placed.URI); err != nil {
		return cert, err
	}
	key, err := newKey()
	if err != nil {
		return cert, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: o.Names()}, key)
	if err != nil {
		return cert, err
	}
	if cert.Certificate, _, err = o.client.CreateCertFromOrder(ctx, placed, csr, true); err != nil {
		return cert, err
	}
	if cert.Leaf, err = x509.ParseCertificate(cert.Certificate[0]); err != nil {
		return cert, err
	}
	if cert.PrivateKey = key; !key.PublicKey.Equal(cert.Leaf.PublicKey) || !covers(cert.Leaf, o.Names()) {
		return cert, errors.New("it is for another key or other names")
	}
	return cert, nil
}

func covers(cert *x509.Certificate, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return cert.VerifyHostname(name) != nil })
}

// authorize proves that this cluster controls one domain.
func (s *Service) authorize(ctx context.Context, t *task.Task, o order, url string) error {
	z, err := o.client.GetAuthorization(ctx, url)
	if err != nil {
		return fmt.Errorf("read an authorization: %w", err)
	}
	i := slices.Index(o.Names(), z.Identifier.Value)
	if i < 0 {
		return fmt.Errorf("the certificate authority asks about %q, which was not ordered", z.Identifier.Value)
	}
	d := o.Domains[i]
	if z.Status == acme.StatusValid {
		t.Logf("%s is validated already", d.Name)
		return nil
	}
	kind, remedy := "dns-01", "check the plugin's zone, and raise its validation-delay if the name servers are slow"
	if o.plugins[d.Plugin].API == "" {
		kind, remedy = "http-01", "the name must lead to port 80 of node "+s.d.Node+
			", which no firewall rule or port forward may take"
	}
	at := slices.IndexFunc(z.Challenges, func(c *acme.Challenge) bool { return c.Type == kind })
	if at < 0 {
		return fmt.Errorf("the certificate authority does not offer %s for %s; use another plugin", kind, d.Name)
	}
	t.Logf("validating %s by %s", d.Name, kind)
	withdraw, err := s.present(ctx, t, o, d, z.Challenges[at].Token)
	if err != nil {
		return fmt.Errorf("ACME plugin '%s': %w", d.Plugin, err)
	}
	defer withdraw()
	if _, err = o.client.Accept(ctx, z.Challenges[at]); err == nil {
		_, err = o.client.WaitAuthorization(ctx, url)
	}
	if err != nil {
		return fmt.Errorf("validate %s: %w; %s", d.Name, err, remedy)
	}
	return nil
}

// present publishes the response to a challenge until withdraw is called.
func (s *Service) present(
	ctx context.Context, t *task.Task, o order, d acmeconf.Domain, token string,
) (withdraw func(), err error) {
	p := o.plugins[d.Plugin]
	keyAuth, err := o.client.HTTP01ChallengeResponse(token)
	if err != nil {
		return nil, err
	}
	if p.API == "" {
		return answerHTTP(ctx, s.d.HTTPAddress, o.client.HTTP01ChallengePath(token), keyAuth)
	}
	domain := cmp.Or(d.Alias, d.Name)
	name := "_acme-challenge." + domain + "."
	value, err := o.client.DNS01ChallengeRecord(token)
	var change txtRecord = func(ctx context.Context, add bool) error { return changeTXT(ctx, p, add, name, value) }
	if err == nil && p.API != acmeconf.NSUpdate && p.API != acmeconf.Hook {
		change, err = s.providerRecord(p, s.httpClient(), domain, token, keyAuth)
	}
	if err == nil {
		err = change(ctx, true)
	}
	if err != nil {
		return nil, err
	}
	t.Logf("added the TXT record %s; waiting %v for the name servers", name, p.Delay)
	wait.Sleep(ctx, p.Delay)
	return func() {
		// Remove the record even after a cancellation, but with a short timeout: a stopping agent waits for its tasks.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		if err := change(ctx, false); err != nil {
			t.Logf("WARN: the TXT record %s was not removed: %v", name, err)
		}
	}, nil
}

// revoke revokes a certificate, unless it has expired or is revoked already.
func revoke(ctx context.Context, c *acme.Client, cert *x509.Certificate) error {
	if time.Now().After(cert.NotAfter) {
		return nil
	}
	if err := c.RevokeCert(ctx, nil, cert.Raw, acme.CRLReasonUnspecified); err != nil {
		return fmt.Errorf("revoke the certificate: %w", err)
	}
	return nil
}
