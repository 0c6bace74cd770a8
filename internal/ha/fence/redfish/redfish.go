// Package redfish implements the part of Redfish (DMTF DSP0266) that fencing needs: the PowerState, UUID and Reset
// action of one ComputerSystem.
//
// It is not a general Redfish client, and never follows a redirect or link to another host.
//
// Invariant: nothing, not even the user name, is sent to a BMC that does not present the pinned certificate. Start
// reading at [Client].
package redfish

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/fence"
)

// Errors that a caller can test for.
var (
	// ErrAuth means that the user or password is wrong, or that the user lacks the privilege.
	ErrAuth = errors.New("the BMC rejected the user name or password")
	// ErrCertificate means that the certificate is not the pinned one.
	ErrCertificate = errors.New("the BMC certificate does not match the configured fingerprint")
	// ErrProtocol means that a response violates the Redfish specification.
	ErrProtocol = errors.New("invalid Redfish response from the BMC")
)

// maxResponse bounds a response in bytes. A ComputerSystem has about 10 KiB.
const maxResponse = 1 << 20

// Config specifies how to reach a BMC.
type Config struct {
	Address        string // host:port
	User, Password string
	Fingerprint    string // SHA-256 of the certificate, in hexadecimal
	// System is the path of the ComputerSystem. "" selects the only one.
	System string
	// Session logs in and out for each call. Otherwise each request uses basic authentication.
	Session bool
	// LegacyTLS also offers RSA key exchange, which has no forward secrecy.
	LegacyTLS bool
	// Now is the clock that timestamps readings.
	Now func() time.Duration
}

// Client talks to one BMC. It keeps no connection between calls. Every call honors its context.
type Client struct{ cfg Config }

// New returns a client without contacting the BMC.
func New(cfg Config) *Client { return &Client{cfg: cfg} }

// Status reads the power state and the UUID in one request. The reading starts when that request is sent.
func (c *Client) Status(ctx context.Context) (fence.Reading, error) {
	var r fence.Reading
	err := c.call(ctx, func(s *session) error {
		var err error
		r, _, err = s.system(ctx)
		return err
	})
	if err != nil {
		return fence.Reading{}, fmt.Errorf("query BMC %s: %w", c.cfg.Address, err)
	}
	return r, nil
}

// PowerOff passes the system's UUID to identify, and sends the power-off command if that returns nil. The machine may
// still be running when it returns; use Status to check. It is idempotent.
func (c *Client) PowerOff(ctx context.Context, identify func(uuid string) error) error {
	if err := c.setPower(ctx, identify, fence.Off, "ForceOff"); err != nil {
		return fmt.Errorf("power off through BMC %s: %w", c.cfg.Address, err)
	}
	return nil
}

// PowerOn is the counterpart of PowerOff. Fencing never uses it.
func (c *Client) PowerOn(ctx context.Context, identify func(uuid string) error) error {
	if err := c.setPower(ctx, identify, fence.On, "On"); err != nil {
		return fmt.Errorf("power on through BMC %s: %w", c.cfg.Address, err)
	}
	return nil
}

func (c *Client) setPower(
	ctx context.Context, identify func(string) error, want fence.PowerState, resetType string,
) error {
	return c.call(ctx, func(s *session) error {
		r, target, err := s.system(ctx)
		if err == nil {
			err = identify(r.UUID)
		}
		if err != nil || r.Power == want { // several BMCs reject a power-off if the machine is already off
			return err
		}
		return s.do(ctx, http.MethodPost, target, map[string]string{"ResetType": resetType}, nil)
	})
}

// session is one call's connection, with the token if it logged in.
type session struct {
	cfg    Config
	client *http.Client
	token  string
	login  string // path of the session to delete
}

// call opens a connection, runs f and closes everything.
func (c *Client) call(ctx context.Context, f func(*session) error) error {
	transport := &http.Transport{ // no proxy: the node reaches the BMC directly
		TLSClientConfig: &tls.Config{
			MinVersion:         tls.VersionTLS12,
			InsecureSkipVerify: true, //nolint:gosec // the pin below is stricter than any authority
			VerifyConnection:   c.verifyPin,
		},
		DisableCompression: true, MaxConnsPerHost: 1,
	}
	if c.cfg.LegacyTLS {
		suites := []uint16{
			tls.TLS_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_RSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_RSA_WITH_AES_128_CBC_SHA256, tls.TLS_RSA_WITH_AES_128_CBC_SHA, tls.TLS_RSA_WITH_AES_256_CBC_SHA,
		}
		for _, suite := range tls.CipherSuites() {
			suites = append(suites, suite.ID)
		}
		transport.TLSClientConfig.CipherSuites = suites
	}
	defer transport.CloseIdleConnections()
	s := &session{cfg: c.cfg, client: &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if c.cfg.Session {
		if err := s.logIn(ctx); err != nil {
			return wrapTimeout(ctx, err)
		}
		defer s.logOut(ctx)
	}
	return wrapTimeout(ctx, f(s))
}

// wrapTimeout replaces an error that occurred after ctx was done with the context's cause.
func wrapTimeout(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("timed out waiting for a response: %w", context.Cause(ctx))
	}
	return err
}

func (c *Client) verifyPin(cs tls.ConnectionState) error {
	if len(cs.PeerCertificates) == 0 {
		return ErrCertificate
	}
	sum := sha256.Sum256(cs.PeerCertificates[0].Raw)
	if got := hex.EncodeToString(sum[:]); !strings.EqualFold(got, c.cfg.Fingerprint) {
		return fmt.Errorf(
			"%w: its SHA-256 fingerprint is %s; if the certificate was renewed, update fingerprint in ha/fence.cfg",
			ErrCertificate, got,
		)
	}
	return nil
}

// system reads the ComputerSystem, and returns the path of its Reset action.
func (s *session) system(ctx context.Context) (fence.Reading, string, error) {
	path, err := s.systemPath(ctx)
	if err != nil {
		return fence.Reading{}, "", err
	}
	var doc struct {
		UUID       string
		PowerState string
		Actions    struct {
			Reset struct {
				Target string `json:"target"`
			} `json:"#ComputerSystem.Reset"`
		}
	}
	r := fence.Reading{Power: fence.Unknown, Asked: s.cfg.Now()}
	if err := s.do(ctx, http.MethodGet, path, nil, &doc); err != nil {
		return fence.Reading{}, "", err
	}
	r.Answered, r.UUID = s.cfg.Now(), doc.UUID
	switch doc.PowerState {
	case "On":
		r.Power = fence.On
	case "Off":
		r.Power = fence.Off
	}
	target := doc.Actions.Reset.Target
	if target == "" {
		target = strings.TrimSuffix(path, "/") + "/Actions/ComputerSystem.Reset"
	}
	return r, target, nil
}

// systemPath returns the configured path, or that of the only member of the collection.
func (s *session) systemPath(ctx context.Context) (string, error) {
	if s.cfg.System != "" {
		return s.cfg.System, nil
	}
	var all struct {
		Members []struct {
			ID string `json:"@odata.id"`
		}
	}
	if err := s.do(ctx, http.MethodGet, "/redfish/v1/Systems", nil, &all); err != nil {
		return "", err
	}
	if len(all.Members) != 1 {
		return "", fmt.Errorf("%w: it manages %d systems; set system in ha/fence.cfg to the path of this node's system",
			ErrProtocol, len(all.Members))
	}
	return all.Members[0].ID, nil
}

func (s *session) logIn(ctx context.Context) error {
	body := map[string]string{"UserName": s.cfg.User, "Password": s.cfg.Password}
	resp, err := s.send(ctx, http.MethodPost, "/redfish/v1/SessionService/Sessions", body)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if s.token = resp.Header.Get("X-Auth-Token"); s.token == "" {
		return fmt.Errorf("%w: the login response has no session token", ErrProtocol)
	}
	if at, err := url.Parse(resp.Header.Get("Location")); err == nil {
		s.login = at.Path
	}
	return nil
}

// logOut releases the session, because BMCs have few. A working BMC needs less than a second for that.
func (s *session) logOut(ctx context.Context) {
	if s.login == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = s.do(ctx, http.MethodDelete, s.login, nil, nil)
}

// do sends a request and decodes the response into out, unless out is nil.
func (s *session) do(ctx context.Context, method, path string, body, out any) error {
	resp, err := s.send(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err != nil || out == nil {
		return err
	}
	if err := json.Unmarshal(text, out); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrProtocol, path, err)
	}
	return nil
}

// maxRedirects bounds the redirects of one request. HPE iLO 4 needs one, to the path with a final slash.
const maxRedirects = 3

// send returns a response with a 2xx status. The caller closes its body.
func (s *session) send(ctx context.Context, method, path string, body any) (*http.Response, error) {
	resp, err := s.request(ctx, method, path, body)
	for redirects := 0; err == nil && redirects < maxRedirects; redirects++ {
		next, ok := redirect(resp)
		if !ok {
			break
		}
		_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, maxResponse)) // keeps the connection
		_ = resp.Body.Close()
		resp, err = s.request(ctx, method, next, body)
	}
	if err != nil {
		return nil, err
	}
	if resp.StatusCode/100 == 2 {
		return resp, nil
	}
	defer func() { _ = resp.Body.Close() }()
	why, _ := io.ReadAll(io.LimitReader(resp.Body, 300))
	if resp.StatusCode == http.StatusUnauthorized || resp.StatusCode == http.StatusForbidden {
		return nil, fmt.Errorf("%w: %s %s: %s", ErrAuth, method, path, resp.Status)
	}
	return nil, fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, strings.TrimSpace(string(why)))
}

// redirect returns the path at which to repeat a request. It never leads to another origin, and a request that changes
// something is repeated only if the redirect adds or removes the final slash.
func redirect(resp *http.Response) (path string, ok bool) {
	repeat := []int{
		http.StatusMovedPermanently, http.StatusFound, http.StatusTemporaryRedirect, http.StatusPermanentRedirect,
	}
	to, err := resp.Location()
	if err != nil || !slices.Contains(repeat, resp.StatusCode) {
		return "", false
	}
	from := resp.Request.URL
	sameOrigin := to.Scheme == from.Scheme && strings.EqualFold(to.Hostname(), from.Hostname()) &&
		cmp.Or(to.Port(), "443") == cmp.Or(from.Port(), "443")
	samePath := strings.TrimSuffix(to.Path, "/") == strings.TrimSuffix(from.Path, "/")
	return to.RequestURI(), sameOrigin && (samePath || resp.Request.Method == http.MethodGet)
}

// request sends one request to the BMC.
func (s *session) request(ctx context.Context, method, path string, body any) (*http.Response, error) {
	if !strings.HasPrefix(path, "/") || strings.HasPrefix(path, "//") {
		return nil, fmt.Errorf("%w: %q is not a path on the BMC", ErrProtocol, path)
	}
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	if body == nil {
		text = nil
	}
	req, err := http.NewRequestWithContext(ctx, method, "https://"+s.cfg.Address+path, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "application/json")
	req.Header.Set("OData-Version", "4.0")
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	switch {
	case s.token != "":
		req.Header.Set("X-Auth-Token", s.token)
	case !s.cfg.Session:
		req.SetBasicAuth(s.cfg.User, s.cfg.Password)
	}
	resp, err := s.client.Do(req)
	return resp, s.explainTLS(err)
}

// explainTLS adds the remedy to the handshake errors of old BMCs, which crypto/tls reports only as text.
func (s *session) explainTLS(err error) error {
	switch {
	case err == nil:
		return nil
	case strings.Contains(err.Error(), "negative serial number"):
		return fmt.Errorf("%w; generate a new certificate on the BMC and update fingerprint in ha/fence.cfg", err)
	case !s.cfg.LegacyTLS && strings.Contains(err.Error(), "tls: handshake failure"):
		return fmt.Errorf("%w; if the BMC supports only RSA key exchange, update its firmware or set tls to legacy in "+
			"ha/fence.cfg", err)
	}
	return err
}
