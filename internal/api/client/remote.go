package client

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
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
//
// A node shows a custom or ACME certificate to a client that asks by name, and replaces that every few weeks. So the
// result is that of the cluster's own certificate, unless the other one is expected, or the server is a proxy.
// expected may be nil.
func (c *Client) Fingerprint(ctx context.Context, expected func(fingerprint string) bool) (string, error) {
	u, err := url.Parse(c.base)
	if err != nil {
		return "", err
	}
	var seen []tls.ConnectionState
	look := &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // a person looks at it
		VerifyConnection: func(s tls.ConnectionState) error {
			seen = append(seen, s)
			return errSeen
		},
	}
	address := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))
	if _, err := dialTLS(ctx, address, u.Hostname(), look); len(seen) == 0 {
		return "", c.broken(ctx, err)
	}
	_, _ = dialTLS(ctx, address, "", look) // a proxy may refuse it
	named, plain := seen[0], seen[len(seen)-1]
	if expected != nil && expected(fingerprint(named)) || !slices.Contains(plain.PeerCertificates[0].Issuer.Organization, "Sauh") {
		return fingerprint(named), nil
	}
	return fingerprint(plain), nil
}

// dialTLS connects to address, and asks for the certificate of name unless that is "".
func dialTLS(ctx context.Context, address, name string, config *tls.Config) (net.Conn, error) {
	socket, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	config = config.Clone()
	config.ServerName = name
	conn := tls.Client(socket, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = socket.Close()
		return nil, err
	}
	return conn, nil
}

// dialPinned returns a dialer that finds the trusted certificate also after the server has got another one for its name.
func dialPinned(config *tls.Config) func(ctx context.Context, _, address string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		host, _, _ := net.SplitHostPort(address) // net/http has joined them
		conn, err := dialTLS(ctx, address, host, config)
		if _, other := errors.AsType[*CertificateError](err); other {
			if plain, err := dialTLS(ctx, address, "", config); err == nil {
				return plain, nil
			}
		}
		return conn, err
	}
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
