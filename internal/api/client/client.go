// Package client is the typed client of Sauh's API. The CLI, the lab (a simulated cluster) and tests use it to talk to
// an agent (the per-node daemon), over its Unix socket or over HTTPS.
//
// It implements only the wire format, with one file per resource. Every error response is returned as an [*Error] with
// the server's message. Start reading with [New].
package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"sort"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// DefaultSocket is where an agent listens for the CLI.
const DefaultSocket = "/run/sauh/api.sock"

// dialTimeout bounds connecting. Only the caller's context bounds the response.
const dialTimeout = 5 * time.Second

// continueTimeout bounds the wait for 100 Continue, after which a file is sent anyway. A storage check can take that
// long.
const continueTimeout = 15 * time.Second

// Options select the agent: Socket, or else URL with TLS.
type Options struct {
	Socket string // path of the unix socket
	// URL is "https://host:8006"; paths are added to it.
	URL string
	// TLS has the client certificate and the cluster's CA.
	TLS *tls.Config
	// Fingerprint pins the server's certificate instead of TLS. Its format is that of Client.Fingerprint.
	Fingerprint string
	// Header is sent with every request, and carries the credentials.
	Header http.Header
	// Transport overrides the connection, for peers and tests. URL is still used.
	Transport http.RoundTripper
	// Warn receives the warnings of successful requests; nil discards them.
	Warn func(text string)
}

// Client is safe for concurrent use. It keeps idle connections open until Close.
type Client struct {
	http    *http.Client
	base    string
	address string // for error messages
	warn    func(text string)
	kind    model.GuestKind // see For
}

// New returns a client without connecting. The zero Options select DefaultSocket.
func New(o Options) *Client {
	c := &Client{base: strings.TrimRight(o.URL, "/"), address: o.URL, warn: o.Warn}
	if o.Fingerprint != "" {
		o.TLS = pinnedTLS(o.Fingerprint)
	}
	if o.Transport == nil {
		o.Transport = transport(o)
	}
	if o.Header != nil {
		o.Transport = withHeader{o.Transport, o.Header}
	}
	if c.base == "" {
		c.base, c.address = "http://localhost", socketPath(o)
	}
	c.http = &http.Client{Transport: o.Transport}
	return c
}

func socketPath(o Options) string {
	if o.Socket == "" {
		return DefaultSocket
	}
	return o.Socket
}

func transport(o Options) *http.Transport {
	dialer := &net.Dialer{Timeout: dialTimeout}
	t := &http.Transport{
		TLSClientConfig: o.TLS, DialContext: dialer.DialContext, TLSHandshakeTimeout: dialTimeout,
		TLSNextProto:          map[string]func(string, *tls.Conn) http.RoundTripper{}, // HTTP/1.1 only
		ExpectContinueTimeout: continueTimeout,
	}
	if o.Fingerprint != "" {
		t.DialTLSContext = dialPinned(o.TLS)
	}
	if o.URL == "" {
		path := socketPath(o)
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", path)
		}
	}
	return t
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Error is an error response from the server. errors.Is matches it with the corresponding core/model sentinel.
type Error struct {
	Status  int               // HTTP status
	Message string            // without a trailing newline
	Errors  map[string]string // by parameter name
	kind    error
}

// Error returns the parameter errors, or else the message.
func (e *Error) Error() string {
	if len(e.Errors) == 0 {
		return e.Message
	}
	names := make([]string, 0, len(e.Errors))
	for n := range e.Errors {
		names = append(names, n)
	}
	sort.Strings(names)
	parts := make([]string, 0, len(names))
	for _, n := range names {
		parts = append(parts, n+": "+strings.TrimSpace(e.Errors[n]))
	}
	return strings.Join(parts, "; ")
}

// Is reports whether target is e's sentinel, such as model.ErrNotFound.
func (e *Error) Is(target error) bool { return e.kind != nil && e.kind == target }

// UnreachableError means that no response arrived: nothing listens at the address, or the connection broke.
type UnreachableError struct {
	Address string
	Err     error
}

func (e *UnreachableError) Error() string {
	var other *CertificateError
	switch {
	case errors.As(e.Err, &other):
		return fmt.Sprintf("%s presented a certificate that differs from the trusted one, so nothing was sent; "+
			"if the change is expected, run 'sauh logout' and log in again (%s)",
			e.Address, other.Presented)
	case errors.Is(e.Err, syscall.EACCES):
		return fmt.Sprintf(
			"permission denied for %s; run sauh as root, or log in with 'sauh login https://localhost:8006'", e.Address,
		)
	case errors.Is(e.Err, io.EOF), errors.Is(e.Err, syscall.ECONNRESET), errors.Is(e.Err, syscall.EPIPE):
		return fmt.Sprintf(
			"the Sauh agent on %s closed the connection without responding; check that it is running and retry",
			e.Address,
		)
	}
	if strings.HasPrefix(e.Address, "https://") {
		return fmt.Sprintf(
			"the Sauh agent on %s is not responding; check that it is running and reachable from this machine (%v)",
			e.Address, rootCause(e.Err),
		)
	}
	where := ""
	if errors.Is(e.Err, fs.ErrNotExist) { // the agent may never have been set up
		where = ", or run 'sauh init' on a new node; if this machine is not a node, log in to one with 'sauh login " +
			"https://NODE:8006'"
	}
	return fmt.Sprintf("the Sauh agent on %s is not responding; start it with 'systemctl start sauh-agent' or 'sauh "+
		"agent'%s (%v)",
		e.Address, where, rootCause(e.Err))
}

// Unwrap returns the cause.
func (e *UnreachableError) Unwrap() error { return e.Err }

// rootCause returns the innermost cause of a network error, such as "no such file or directory".
func rootCause(err error) error {
	for {
		next := errors.Unwrap(err)
		if next == nil {
			return err
		}
		err = next
	}
}

// get, post, put and del send params and decode the response's data into into, which may be nil.
func (c *Client) get(ctx context.Context, path string, params url.Values, into any) error {
	return c.do(ctx, http.MethodGet, path, params, into)
}

func (c *Client) post(ctx context.Context, path string, params url.Values, into any) error {
	return c.do(ctx, http.MethodPost, path, params, into)
}

func (c *Client) put(ctx context.Context, path string, params url.Values, into any) error {
	return c.do(ctx, http.MethodPut, path, params, into)
}

func (c *Client) del(ctx context.Context, path string, params url.Values, into any) error {
	return c.do(ctx, http.MethodDelete, path, params, into)
}

func (c *Client) do(ctx context.Context, method, path string, params url.Values, into any) error {
	req, err := c.request(ctx, method, path, params)
	if err != nil {
		return err
	}
	return c.send(req, into)
}

func (c *Client) send(req *http.Request, into any) error {
	ctx := req.Context()
	resp, err := c.http.Do(req)
	if err != nil {
		return c.connError(ctx, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return c.connError(ctx, err)
	}
	if resp.StatusCode >= http.StatusBadRequest {
		return responseError(resp, b)
	}
	for _, encoded := range resp.Header.Values(api.WarningHeader) {
		if text, err := url.PathUnescape(encoded); err == nil && c.warn != nil {
			c.warn(text)
		}
	}
	if into == nil {
		return nil
	}
	data := struct {
		Data any `json:"data"`
	}{into}
	if err := json.Unmarshal(b, &data); err != nil {
		return fmt.Errorf("decode the response to %s %s: %w", req.Method, strings.TrimPrefix(req.URL.Path, api.Prefix),
			err)
	}
	return nil
}

// request puts the parameters into the body where the method has one, else into the query.
func (c *Client) request(ctx context.Context, method, path string, params url.Values) (*http.Request, error) {
	target := c.base + api.Prefix + path
	body := io.Reader(http.NoBody)
	withBody := method == http.MethodPost || method == http.MethodPut
	if withBody {
		body = bytes.NewReader([]byte(params.Encode()))
	} else if len(params) > 0 {
		target += "?" + params.Encode()
	}
	if len(target) > api.MaxHeadBytes {
		return nil, model.Errorf(model.ErrInvalid, "%s", api.HeadTooLarge())
	}
	req, err := http.NewRequestWithContext(ctx, method, target, body)
	if err != nil {
		return nil, err
	}
	if withBody {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	return req, nil
}

// connError wraps a transport error, unless the caller's context caused it.
func (c *Client) connError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return &UnreachableError{Address: c.address, Err: err}
}

// responseError builds an Error from the response body, or else from the status line.
func responseError(resp *http.Response, b []byte) *Error {
	_, phrase, _ := strings.Cut(resp.Status, " ")
	e := &Error{Status: resp.StatusCode, Message: phrase, kind: api.ErrorOfKind(resp.Header.Get(api.KindHeader))}
	var body struct {
		Message string            `json:"message"`
		Errors  map[string]string `json:"errors"`
	}
	if json.Unmarshal(b, &body) != nil {
		return e
	}
	if body.Message != "" {
		e.Message = strings.TrimSpace(body.Message)
	}
	e.Errors = body.Errors
	return e
}

// esc escapes a name for use as a path segment.
func esc(s string) string { return url.PathEscape(s) }

// values builds parameters from pairs; a pair with an empty value is left out.
func values(pairs ...string) url.Values {
	v := url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			v.Set(pairs[i], pairs[i+1])
		}
	}
	return v
}

func boolParam(b bool) string {
	if b {
		return "1"
	}
	return ""
}
