package notify

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"

	"sauh.dev/sauh/internal/agent/cluster/state"
	core "sauh.dev/sauh/internal/core/notify"
)

// Delivery is one notification for one target.
type Delivery struct {
	Target       string            `json:"target"`
	Notification core.Notification `json:"notification"`
}

// Result is the outcome of a delivery.
type Result struct {
	// Sent is set together with Error if only some recipients of an email were accepted.
	Sent bool `json:"sent,omitempty"`
	// Rejected means that the server refused this notification, and may accept others.
	Rejected bool `json:"rejected,omitempty"`
	// Error contains no secrets.
	Error string `json:"error,omitempty"`
}

// Deliver makes one attempt from this node, within [Timing.Send].
func (s *Service) Deliver(ctx context.Context, d Delivery) Result {
	c, err := s.NotificationConfig()
	if err != nil {
		return failed(err)
	}
	target, err := c.Target(d.Target)
	if err == nil {
		err = c.Check(target)
	}
	if err != nil {
		return failed(err)
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timing.Send)
	defer cancel()
	send := s.sendRequest
	switch target.Type {
	case core.TypeSMTP:
		send = s.sendMail
	case core.TypeSendmail:
		send = s.sendLocally
	}
	result := send(ctx, target, d.Notification)
	if !result.Sent && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return failed(fmt.Errorf("no response within %s", s.Timing.Send))
	}
	result.Error = core.OneLine(target.Mask(result.Error))
	return result
}

func failed(err error) Result { return Result{Error: err.Error()} }

// maxResponseHeader limits what a server can make the agent read. The body is not read.
const maxResponseHeader = 64 << 10

// sendRequest sends a notification by HTTP. It follows no redirect, which would hand the secrets to another server.
func (s *Service) sendRequest(ctx context.Context, target core.Entry, n core.Notification) Result {
	r, err := target.Request(n)
	if err != nil {
		return Result{Rejected: true, Error: err.Error()} // its templates may still work for other notifications
	}
	req, err := http.NewRequestWithContext(ctx, r.Method, r.URL, strings.NewReader(r.Body))
	if err != nil {
		return failed(errors.New("invalid URL"))
	}
	if password, ok := req.URL.User.Password(); ok {
		req.SetBasicAuth(req.URL.User.Username(), password)
	}
	for _, h := range r.Headers {
		req.Header.Add(h.Name, h.Value)
	}
	req.Host = req.Header.Get("Host")
	req.Header.Set("User-Agent", cmp.Or(req.Header.Get("User-Agent"), "Sauh"))
	req.Header.Set("Sauh-Notification-Id", n.ID)
	resp, err := s.roundTrip(req)
	if err != nil {
		return failed(err)
	}
	defer resp.Body.Close()
	status := fmt.Sprintf("the server responded with status %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	switch code := resp.StatusCode; {
	case code/100 == 2:
		return Result{Sent: true}
	case code/100 == 3:
		return Result{Error: status + "; redirects are not followed, so use the final URL"}
	case code == http.StatusBadRequest, code == http.StatusRequestEntityTooLarge, code == http.StatusRequestURITooLong,
		code == http.StatusUnprocessableEntity, code == http.StatusRequestHeaderFieldsTooLarge:
		return Result{Rejected: true, Error: status}
	}
	return Result{Error: status}
}

// roundTrip uses the cluster's HTTP proxy only if it cannot connect directly. The proxy is set for downloads, and often
// cannot reach a target in the local network.
func (s *Service) roundTrip(req *http.Request) (*http.Response, error) {
	ctx := req.Context()
	proxy, _ := state.DatacenterIn(s.Cache.Snapshot()).HTTPProxy() // doctor reports an invalid one
	if host := req.URL.Hostname(); host == "localhost" || net.ParseIP(host).IsLoopback() {
		proxy = nil // the proxy would connect to its own loopback address
	}
	dialer := new(net.Dialer)
	if proxy != nil {
		dialer.Timeout = s.Timing.Send / 2
	}
	var unreachable atomic.Bool
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: s.RootCAs}, DisableKeepAlives: true,
		MaxResponseHeaderBytes: maxResponseHeader,
		DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
			conn, err := dial(ctx, dialer, address)
			unreachable.Store(err != nil)
			return conn, err
		},
	}
	resp, directErr := transport.RoundTrip(req)
	if proxy == nil || !unreachable.Load() {
		return resp, directErr
	}
	transport, req = transport.Clone(), req.Clone(ctx)
	transport.Proxy = http.ProxyURL(proxy)
	req.Body, _ = req.GetBody() // the body is a string
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("%w; through the HTTP proxy: %w", directErr, err)
	}
	return resp, nil
}

// dial opens a connection that is closed when ctx is done, which interrupts any blocked call.
func dial(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err == nil {
		context.AfterFunc(ctx, func() { conn.Close() })
	}
	return conn, err
}
