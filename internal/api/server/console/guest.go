package api

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api/console"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// display is the name of the port that shows a picture.
const display = "display"

// guestPorts are what a guest's consoles show. Clients know them by numbers from firstPort on, which stand for nothing that listens.
func guestPorts() []string { return []string{display, "serial0", "serial1", "serial2", "serial3"} }

const firstPort = 5900

// displayPatience is how long a display may take to greet. One whose guest is frozen does not.
const displayPatience = 5 * time.Second

func (s *server) vncWebsocketRoute() route {
	rt := onNode("GET /nodes/{node}/qemu/{vmid}/vncwebsocket", nil, required(integer("port", firstPort, firstPort+99)), required(short("vncticket", 512)))
	rt.stream = s.vncWebsocket
	return rt
}

// vncProxy gives a ticket for the display.
func (s *server) vncProxy(ctx context.Context, c *call) (any, error) {
	answer, err := s.consoleTicket(ctx, c, display)
	if err == nil && c.args.bool("generate-password") {
		answer["password"] = answer["ticket"].(string)[:console.PasswordSize]
	}
	return answer, err
}

// termProxy gives a ticket for a serial port.
func (s *server) termProxy(ctx context.Context, c *call) (any, error) {
	return s.consoleTicket(ctx, c, cmp.Or(c.args["serial"], "serial0"))
}

func (s *server) consoleTicket(ctx context.Context, c *call, name string) (obj, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	// Browsers do not tell a page why a websocket was refused, so what speaks against it is said here.
	port, err := s.openPort(ctx, id, name)
	if err != nil {
		return nil, err
	}
	_ = port.Close()
	return s.ticketFor(ctx, c, firstPort+slices.Index(guestPorts(), name))
}

func (c *call) console(port int) access.Console {
	path, _ := consolePath(c)
	return access.Console{User: c.who.ID(), Path: path, Port: port}
}

// verifyConsole looks at the ticket that opens a console, and gives the password in it.
func (s *server) verifyConsole(c *call) (password string, err error) {
	book, err := s.book()
	if err != nil {
		return "", err
	}
	password, err = book.Keys.VerifyConsole(c.args["vncticket"], c.console(int(c.args.int("port", 0))), time.Now())
	if err != nil {
		return "", errorf(http.StatusUnauthorized, "permission denied - invalid PVEVNC ticket")
	}
	return password, nil
}

// vncWebsocket opens what a ticket of vncProxy or termProxy is for.
func (s *server) vncWebsocket(w http.ResponseWriter, r *http.Request, c *call) error {
	password, err := s.verifyConsole(c)
	if err != nil {
		return err
	}
	name := guestPorts()[c.args.int("port", 0)-firstPort] // there are no tickets for others
	return s.guestConsole(w, r, c, name, func(client *socket) (io.Reader, error) {
		if name == display {
			return client, console.ServeDisplay(client, password)
		}
		return console.ServeTerminal(client, c.who.ID()+":"+c.args["vncticket"], nil) // a serial port knows of no window
	})
}

// openPort connects to a port of a guest. A display is ready for whoever has logged in.
func (s *server) openPort(ctx context.Context, id model.VMID, name string) (io.ReadWriteCloser, error) {
	port, err := s.b.Guests.Console(ctx, id, name)
	if err != nil || name != display {
		return port, err
	}
	err = within(min(displayPatience, s.patience()), func() { _ = port.Close() }, func() error { return console.AskDisplay(port) })
	if err != nil {
		_ = port.Close()
		return nil, model.Errorf(model.ErrUnavailable, "the display of VM %d cannot be seen: %v", id, err)
	}
	return port, nil
}

// bounded passes a connection on whose client must read within patience.
type bounded struct {
	http.ResponseWriter
	patience time.Duration
}

// Unwrap is for http.ResponseController.
func (w bounded) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w bounded) Write(p []byte) (int, error) {
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(w.patience)) // a recorder has none
	return w.ResponseWriter.Write(p)
}

// Hijack is for httputil.ReverseProxy.
func (w bounded) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	return boundedConn{conn, w.patience}, buffered, err
}

type boundedConn struct {
	net.Conn
	patience time.Duration
}

func (c boundedConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.patience)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
