package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// consoleProtocol is the WebSocket subprotocol for raw bytes, which Proxmox VE's consoles use.
	consoleProtocol = "binary"
	// maxMessage bounds a message from a console client, as in Proxmox VE.
	maxMessage = 128 << 10
)

// Timeouts bound how long a console waits for its client. All must be positive.
type Timeouts struct {
	// Idle is how long the client may take to read output or to answer a ping.
	Idle time.Duration
	// Login is how long the client may take to log in.
	Login time.Duration
	// Check is the interval at which the client's session and permissions are checked again.
	Check time.Duration
	// Ping is the interval between pings.
	Ping time.Duration
}

// Handler serves console tickets and WebSocket connections for guests and nodes.
type Handler struct {
	accounts   api.Access
	guests     api.Guests
	containers api.Containers
	mayEnter   func(context.Context, api.Guests, *rest.Call) error
	login      func(user string) (api.Terminal, error)
	checkOwner rest.OwnerCheck
	timeouts   Timeouts
	open       openCount
}

// New returns the console handler. login opens a terminal on this node for a user, or with a login prompt for "".
// mayEnter refuses commands in a container for reasons other than rest.EnterPrivilege.
func New(
	accounts api.Access,
	guests api.Guests,
	containers api.Containers,
	mayEnter func(context.Context, api.Guests, *rest.Call) error,
	login func(user string) (api.Terminal, error),
	checkOwner rest.OwnerCheck,
	timeouts Timeouts,
) *Handler {
	return &Handler{
		accounts: accounts, guests: guests, containers: containers, mayEnter: mayEnter,
		login: login, checkOwner: checkOwner, timeouts: timeouts,
	}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	return slices.Concat([]rest.Route{
		h.consoleRoute(),
		rest.AllowReadOnly(rest.OnNode("POST /nodes/{node}/qemu/{vmid}/vncproxy", h.vncProxy, rest.Flag("websocket"),
			rest.Flag("generate-password"))),
		rest.AllowReadOnly(rest.OnNode("POST /nodes/{node}/qemu/{vmid}/termproxy", h.termProxy,
			rest.OneOf("serial", guestPorts()[1:]...))),
		h.vncWebsocketRoute(),
	}, h.containerRoutes(), h.nodeConsoleRoutes())
}

func (h *Handler) consoleRoute() rest.Route {
	rt := rest.OnNode("GET /sauh/nodes/{node}/qemu/{vmid}/console", nil, rest.OneOf("serial", guestPorts()[1:]...))
	rt.Stream = func(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
		port := cmp.Or(c.Args["serial"], "serial0")
		return h.guestConsole(w, r, c, port, func(client *socket) (io.Reader, error) { return client, nil })
	}
	return rt
}

// consoleGuest returns the guest whose console a WebSocket request opens.
func (h *Handler) consoleGuest(r *http.Request, c *rest.Call) (model.VMID, error) {
	id, err := h.checkOwner(r.Context(), c)
	if err == nil && r.Header.Get("Upgrade") == "" {
		err = rest.Errorf(http.StatusBadRequest,
			"the console of %s %d requires a WebSocket connection; use '%s console %d'",
			c.Kind.Noun(), id, c.Kind.Command(), id)
	}
	if err == nil && c.Kind == model.CT {
		var cfg api.GuestConfig
		// that mode opens a root shell without a login
		if cfg, err = h.guests.Config(r.Context(), id); err == nil && cfg.Values["cmode"] == "shell" {
			err = h.mayEnter(r.Context(), h.guests, c)
		}
	}
	return id, err
}

// guestConsole serves a guest's port with console.
func (h *Handler) guestConsole(
	w http.ResponseWriter, r *http.Request, c *rest.Call, name string, begin func(*socket) (io.Reader, error),
) error {
	id, err := h.consoleGuest(r, c)
	if err != nil {
		return err
	}
	return h.console(w, r, c, func() (io.ReadWriteCloser, error) { return h.openPort(r.Context(), id, name) }, begin)
}

// console connects a WebSocket to the port that open returns, until either side closes or the user loses access. begin
// authenticates the client and returns its input.
func (h *Handler) console(
	w http.ResponseWriter, r *http.Request, c *rest.Call, open func() (io.ReadWriteCloser, error),
	begin func(*socket) (io.Reader, error),
) error {
	if err := reauthorize(c); err != nil { // also records the credential for later checks
		return err
	}
	release, err := h.open.acquire(c.Caller.ID())
	if err != nil {
		return err
	}
	defer release()
	port, err := open()
	if err != nil {
		return err
	}
	defer port.Close()
	client, err := accept(w, r, h.timeouts.Idle)
	if err != nil { // accept has responded
		return nil
	}
	c.Audit(r, nil)
	var input io.Reader
	timeout := h.timeouts.Login
	err = withTimeout(timeout, func() { client.closeWith(errors.New("login timed out")) }, func() (err error) {
		input, err = begin(client)
		return err
	})
	if err != nil {
		client.closeWith(err)
		return nil
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { h.watch(client, func() error { return reauthorize(c) }, done) })
	join(struct {
		io.Reader
		io.WriteCloser
	}{closeOnError{input, client}, client}, port)
	close(done)
	wg.Wait()
	return nil
}

// watch closes a console whose client does not answer pings, or whose user has lost access.
func (h *Handler) watch(client *socket, allowed func() error, done <-chan struct{}) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // separate from the pings, whose responses the client can delay
		if err := repeat(h.timeouts.Check, allowed, done); err != nil {
			client.closeWith(err)
		}
	})
	if repeat(h.timeouts.Ping, client.ping, done) != nil {
		_ = client.ws.CloseNow()
	}
}

// repeat calls f at an interval, and returns its first error, or nil when done is closed.
func repeat(interval time.Duration, f func() error, done <-chan struct{}) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return nil
		case <-tick.C:
		}
		if err := f(); err != nil {
			return err
		}
	}
}

// reauthorize checks the access to a console against the current permissions.
func reauthorize(c *rest.Call) error {
	caller, err := c.CurrentPrivileges()
	if err != nil {
		return err
	}
	return caller.Need(consolePath(c))
}

// consolePath returns the ACL path of the requested console, and the privilege required on it.
func consolePath(c *rest.Call) (path, privilege string) {
	if c.Args.Has("vmid") {
		return rest.GuestPath(c), "VM.Console"
	}
	return "/nodes/" + c.Node, "Sys.Console"
}

// withTimeout calls f. If that takes longer than limit, it calls end, which must unblock f.
func withTimeout(limit time.Duration, end func(), f func() error) error {
	timer := time.AfterFunc(limit, end)
	if err := f(); timer.Stop() {
		return err
	}
	return fmt.Errorf("no response within %s", limit)
}

// socket adapts a WebSocket to a stream. It accepts text and binary messages, because browsers send input as text.
type socket struct {
	ctx     context.Context //nolint:containedctx // io.Reader and io.Writer have none
	ws      *websocket.Conn
	timeout time.Duration
	message io.Reader // the message being read; nil between messages
}

// accept upgrades the request to a WebSocket, or sends an error response.
func accept(w http.ResponseWriter, r *http.Request, timeout time.Duration) (*socket, error) {
	ws, err := websocket.Accept(w, r, &websocket.AcceptOptions{
		Subprotocols:       []string{consoleProtocol},
		InsecureSkipVerify: true, // authentication has checked the origin; a forwarded request names another host
	})
	if err != nil {
		return nil, err
	}
	ws.SetReadLimit(maxMessage)
	// The request's context ends with the connection only while net/http owns it.
	return &socket{ctx: context.WithoutCancel(r.Context()), ws: ws, timeout: timeout}, nil
}

func (k *socket) Read(p []byte) (int, error) {
	for {
		if k.message == nil {
			_, m, err := k.ws.Reader(k.ctx)
			if err != nil {
				return 0, err
			}
			k.message = m
		}
		n, err := k.message.Read(p)
		if err != io.EOF {
			return n, err
		}
		k.message = nil
		if n > 0 {
			return n, nil
		}
	}
}

func (k *socket) Write(p []byte) (int, error) {
	ctx, cancel := context.WithTimeout(k.ctx, k.timeout)
	defer cancel()
	return len(p), k.ws.Write(ctx, websocket.MessageBinary, p)
}

func (k *socket) ping() error {
	ctx, cancel := context.WithTimeout(k.ctx, k.timeout)
	defer cancel()
	return k.ws.Ping(ctx)
}

// closeOnError closes the socket with the reason when reading its input fails.
type closeOnError struct {
	io.Reader
	client *socket
}

func (t closeOnError) Read(p []byte) (int, error) {
	n, err := t.Reader.Read(p)
	if err != nil {
		t.client.closeWith(err) // a no-op if the client closed it
	}
	return n, err
}

// Close sends a close frame and waits a few seconds for the client's.
func (k *socket) Close() error { return k.ws.Close(websocket.StatusNormalClosure, "") }

// maxReason is the maximum length of a WebSocket close reason, in bytes.
const maxReason = 123

// closeWith closes the socket with the reason.
func (k *socket) closeWith(cause error) {
	reason := cause.Error()
	_ = k.ws.Close(websocket.StatusPolicyViolation, strings.ToValidUTF8(reason[:min(len(reason), maxReason)], ""))
}

// join copies both ways until one side ends, closes both and waits for both copies.
func join(a, b io.ReadWriteCloser) {
	var wg sync.WaitGroup
	var once sync.Once
	end := func() {
		once.Do(func() {
			_ = a.Close()
			_ = b.Close()
		})
	}
	for _, p := range [][2]io.ReadWriteCloser{{a, b}, {b, a}} {
		wg.Go(func() {
			defer end()
			_, _ = io.Copy(p[0], p[1])
		})
	}
	wg.Wait()
}
