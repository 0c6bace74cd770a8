package client

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// CertificateError means that a server shows another certificate than the one that was trusted.
type CertificateError struct{ Trusted, Shown string }

func (e *CertificateError) Error() string {
	return fmt.Sprintf("the server presented certificate %s instead of the trusted certificate %s", e.Shown, e.Trusted)
}

// errSeen ends a handshake after which nothing is said.
var errSeen = errors.New("certificate received")

// Fingerprint asks a server for its certificate and returns the SHA-256 of it, "AB:CD:…". It sends nothing else.
func (c *Client) Fingerprint(ctx context.Context) (string, error) {
	shown := ""
	t := transport(Options{URL: c.base, TLS: &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // a person looks at it
		VerifyConnection: func(s tls.ConnectionState) error {
			shown = fingerprint(s)
			return errSeen
		},
	}})
	defer t.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.base, http.NoBody)
	if err != nil {
		return "", err
	}
	resp, err := t.RoundTrip(req)
	if err == nil {
		_ = resp.Body.Close()
	}
	if shown == "" {
		return "", c.broken(ctx, err)
	}
	return shown, nil
}

func fingerprint(s tls.ConnectionState) string {
	if len(s.PeerCertificates) == 0 {
		return "none"
	}
	sum := sha256.Sum256(s.PeerCertificates[0].Raw)
	return strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":")
}

// trusting accepts the one certificate with this fingerprint, whoever signed it.
func trusting(trusted string) *tls.Config {
	return &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection is stricter
		VerifyConnection: func(s tls.ConnectionState) error {
			if shown := fingerprint(s); shown != trusted {
				return &CertificateError{Trusted: trusted, Shown: shown}
			}
			return nil
		},
	}
}

// withHeader adds the same headers to every request.
type withHeader struct {
	next   http.RoundTripper
	header http.Header
}

func (t withHeader) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	for name, values := range t.header {
		r.Header[name] = values
	}
	return t.next.RoundTrip(r)
}

// CloseIdleConnections is what http.Client.CloseIdleConnections looks for.
func (t withHeader) CloseIdleConnections() {
	if c, ok := t.next.(interface{ CloseIdleConnections() }); ok {
		c.CloseIdleConnections()
	}
}

// TokenHeader is how whoever has a token shows it.
func TokenHeader(id, secret string) http.Header {
	return http.Header{"Authorization": {"PVEAPIToken=" + id + "=" + secret}}
}

// Login exchanges a password for a header that is valid for two hours. Where a second factor is asked for and code is "", missing is true.
func (c *Client) Login(ctx context.Context, user, password, code string) (header http.Header, missing bool, err error) {
	var answer struct {
		ticket
		NeedTFA int `json:"NeedTFA"`
	}
	if err := c.post(ctx, "/access/ticket", values("username", user, "password", password, "otp", code), &answer); err != nil {
		return nil, false, err
	}
	if answer.NeedTFA != 0 {
		return nil, true, nil
	}
	return answer.header(), false, nil
}

// ticket is what a login gives.
type ticket struct {
	Ticket string `json:"ticket"`
	CSRF   string `json:"CSRFPreventionToken"`
}

func (t ticket) header() http.Header {
	return http.Header{"Cookie": {"PVEAuthCookie=" + url.QueryEscape(t.Ticket)}, http.CanonicalHeaderKey("CSRFPreventionToken"): {t.CSRF}}
}
