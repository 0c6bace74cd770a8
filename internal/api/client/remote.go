package client

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// CertificateError means that a server presented a certificate other than the trusted one.
type CertificateError struct{ Trusted, Presented string }

func (e *CertificateError) Error() string {
	return fmt.Sprintf("the server presented certificate %s instead of the trusted certificate %s",
		e.Presented, e.Trusted)
}

// errCertificateReceived aborts a handshake once the certificate has been received.
var errCertificateReceived = errors.New("certificate received")

// Fingerprint fetches a server's certificate and returns its SHA-256, "AB:CD:…". It sends nothing else.
//
// A node presents its custom or ACME certificate to clients that connect by name, and replaces it every few weeks. The
// result is therefore the fingerprint of the cluster certificate, unless expected accepts the other one or the server
// is a proxy. expected may be nil.
func (c *Client) Fingerprint(ctx context.Context, expected func(fingerprint string) bool) (string, error) {
	u, err := url.Parse(c.base)
	if err != nil {
		return "", err
	}
	var seen []tls.ConnectionState
	probeConfig := &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // the user verifies the fingerprint
		VerifyConnection: func(s tls.ConnectionState) error {
			seen = append(seen, s)
			return errCertificateReceived
		},
	}
	address := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))
	if _, err := dialTLS(ctx, address, u.Hostname(), probeConfig); len(seen) == 0 {
		return "", c.connError(ctx, err)
	}
	_, _ = dialTLS(ctx, address, "", probeConfig) // a proxy may refuse it
	named, plain := seen[0], seen[len(seen)-1]
	if expected != nil && expected(fingerprint(named)) ||
		!slices.Contains(plain.PeerCertificates[0].Issuer.Organization, "Sauh") {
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

// dialPinned returns a dialer that still finds the trusted certificate after the server has obtained another one for
// its name.
func dialPinned(config *tls.Config) func(ctx context.Context, _, address string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		host, _, _ := net.SplitHostPort(address) // net/http passes a valid host:port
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

// pinnedTLS accepts only the certificate with this fingerprint, regardless of its issuer.
func pinnedTLS(trusted string) *tls.Config {
	return &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection is stricter
		VerifyConnection: func(s tls.ConnectionState) error {
			if shown := fingerprint(s); shown != trusted {
				return &CertificateError{Trusted: trusted, Presented: shown}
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
	maps.Copy(r.Header, t.header)
	return t.next.RoundTrip(r)
}

// CloseIdleConnections is called by http.Client.CloseIdleConnections.
func (t withHeader) CloseIdleConnections() {
	if c, ok := t.next.(interface{ CloseIdleConnections() }); ok {
		c.CloseIdleConnections()
	}
}

// TokenHeader returns the header that authenticates with an API token.
func TokenHeader(id, secret string) http.Header {
	return http.Header{"Authorization": {"PVEAPIToken=" + id + "=" + secret}}
}

// Login exchanges a password for an authentication header that is valid for two hours. missing is true if a second
// factor is required and code is "".
func (c *Client) Login(ctx context.Context, user, password, code string) (header http.Header, missing bool, err error) {
	var result struct {
		ticket
		NeedTFA int `json:"NeedTFA"`
	}
	if err := c.post(ctx, "/access/ticket", values("username", user, "password", password, "otp", code),
		&result); err != nil {
		return nil, false, err
	}
	if result.NeedTFA != 0 {
		return nil, true, nil
	}
	return result.header(), false, nil
}

// ticket is the response to a login.
type ticket struct {
	Ticket string `json:"ticket"`
	CSRF   string `json:"CSRFPreventionToken"`
}

func (t ticket) header() http.Header {
	return http.Header{
		"Cookie": {"PVEAuthCookie=" + url.QueryEscape(t.Ticket)},
		http.CanonicalHeaderKey("CSRFPreventionToken"): {t.CSRF},
	}
}
