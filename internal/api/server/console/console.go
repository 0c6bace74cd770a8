package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/core/access"
)

const (
	// consoleProtocol is the websocket subprotocol of raw bytes, the one that Proxmox VE's consoles use.
	consoleProtocol = "binary"
	// maxMessage bounds what a console's client sends at a time, as in Proxmox VE.
	maxMessage = 128 << 10
	// consolePatience is how long a console's client may take to log in, to read what it is sent, and to answer the question whether it is
	// still there, which it is asked as often.
	consolePatience = 30 * time.Second
)

func (s *server) consoleRoute() route {
	rt := onNode("GET /sauh/nodes/{node}/qemu/{vmid}/console", nil)
	rt.stream = func(w http.ResponseWriter, r *http.Request, c *call) error {
		return s.guestConsole(w, r, c, "serial0", func(client *socket) (io.Reader, error) { return client, nil })
	}
	return rt
}

// guestConsole is console of a port of a guest.
func (s *server) guestConsole(w http.ResponseWriter, r *http.Request, c *call, name string, begin func(*socket) (io.Reader, error)) error {
	id, err := s.owned(r.Context(), c)
	if err != nil {
		return err
	}
	if r.Header.Get("Upgrade") == "" {
		return errorf(http.StatusBadRequest, "the console of VM %d is a websocket: use 'sauh vm console %d'", id, id)
	}
	return s.console(w, r, c, func() (io.ReadWriteCloser, error) { return s.openPort(r.Context(), id, name) }, begin)
}

// console joins a websocket and what open opens until either side ends, or the user may not any more. begin sees to it that the client is one that
// may, and gives what it types.
func (s *server) console(w http.ResponseWriter, r *http.Request, c *call, open func() (io.ReadWriteCloser, error), begin func(*socket) (io.Reader, error)) error {
	if err := s.mayStill(c); err != nil { // which notes what it is asked with
		return err
	}
	port, err := open()
	if err != nil {
		return err
	}
	defer port.Close()
	client, err := s.accept(w, r)
	if err != nil { // accept has answered
		return nil
	}
	s.note(c, r, nil)
	var input io.Reader
	timeout := cmp.Or(s.opts.consoleLoginTimeout, s.patience())
	err = within(timeout, func() { client.end(errors.New("you did not log in in time")) }, func() (err error) {
		input, err = begin(client)
		return err
	})
	if err != nil {
		client.end(err)
		return nil
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { s.watch(client, c, done) })
	join(struct {
		io.Reader
		io.WriteCloser
	}{telling{input, client}, client}, port)
	close(done)
	wg.Wait()
	return nil
}

// watch ends a console whose client does not answer, or whose user has lost the right to it.
func (s *server) watch(client *socket, c *call, done <-chan struct{}) {
	tick := time.NewTicker(cmp.Or(s.opts.consoleCheckInterval, s.patience()))
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
		}
		if err := s.mayStill(c); err != nil {
			client.end(err)
			return
		}
		if client.ping() != nil {
			_ = client.ws.CloseNow()
			return
		}
	}
}

// mayStill asks for the right to a console anew, by what the node knows now.
func (s *server) mayStill(c *call) error {
	who, err := s.still(c)
	if err != nil {
		return err
	}
	return who.Need(consolePath(c))
}

// consolePath is whose console is asked for, as in access control lists, and what one must be allowed there.
func consolePath(c *call) (path, privilege string) {
	if c.args.has("vmid") {
		return guestPath(c), "VM.Console"
	}
	return "/nodes/" + c.node, "Sys.Console"
}

// still is what the asker of a request that lasts may now.
func (s *server) still(c *call) (*access.Rights, error) {
	if c.who.ID() == access.Root {
		return c.who, nil
	}
	book, err := s.book()
	if err != nil {
		return nil, err
	}
	if err := book.MayLogIn(c.who.ID(), time.Now()); err != nil {
		return nil, err
	}
	now := book.Credential(c.who.ID())
	if c.credential == nil {
		c.credential = &now
	}
	if *c.credential != now { // whoever began with a stolen one is to end with it
		return nil, notLoggedIn("log in again: the password or the token's secret was changed")
	}
	return book.Rights(c.who.ID()), nil
}

func guestPath(c *call) string { return "/vms/" + c.args.vmid().String() }

func (s *server) patience() time.Duration {
	if s.opts.ConsolePatience > 0 {
		return s.opts.ConsolePatience
	}
	return consolePatience
}

// within calls f, and end, which has to end f, if that takes longer than limit.
func within(limit time.Duration, end func(), f func() error) error {
	late := time.AfterFunc(limit, end)
	if err := f(); late.Stop() {
		return err
	}
	return fmt.Errorf("no answer within %s", limit)
}

// socket is a websocket as a stream. What clients send may be text or binary: browsers send text where they type.
type socket struct {
	ctx      context.Context //nolint:containedctx // io.Reader and io.Writer have none
	ws       *websocket.Conn
	patience time.Duration
	message  io.Reader // the one that is being read, nil between two
}

// accept makes the request a websocket, or answers why not.
func (s *server) accept(w http.ResponseWriter, r *http.Request) (*socket, error) {
	ws, err := websocket.Accept(w, r, &websocket.AcceptOptions{
		Subprotocols:       []string{consoleProtocol},
		InsecureSkipVerify: true, // asker has looked which page it comes from; a request that was passed on names another host
	})
	if err != nil {
		return nil, err
	}
	ws.SetReadLimit(maxMessage)
	// The request's context ends with the connection only while net/http owns it.
	return &socket{ctx: context.WithoutCancel(r.Context()), ws: ws, patience: s.patience()}, nil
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
	ctx, cancel := context.WithTimeout(k.ctx, k.patience)
	defer cancel()
	return len(p), k.ws.Write(ctx, websocket.MessageBinary, p)
}

func (k *socket) ping() error {
	ctx, cancel := context.WithTimeout(k.ctx, k.patience)
	defer cancel()
	return k.ws.Ping(ctx)
}

// telling tells the client why nothing more is taken from it.
type telling struct {
	io.Reader
	client *socket
}

func (t telling) Read(p []byte) (int, error) {
	n, err := t.Reader.Read(p)
	if err != nil {
		t.client.end(err) // does nothing if it was the client who ended
	}
	return n, err
}

// Close says goodbye and waits some seconds for the client to do the same.
func (k *socket) Close() error { return k.ws.Close(websocket.StatusNormalClosure, "") }

// maxReason is how long the reason of a websocket's end may be.
const maxReason = 123

// end closes the socket with the reason.
func (k *socket) end(why error) {
	reason := why.Error()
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
