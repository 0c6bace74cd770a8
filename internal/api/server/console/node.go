package api

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"io"
	"net/http"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api/console"
	"sauh.dev/sauh/internal/core/access"
)

// Terminal is a login at a node.
type Terminal interface {
	io.ReadWriteCloser
	// Resize tells the size of the window, in characters.
	Resize(columns, rows uint16) error
}

func (s *server) nodeConsoleRoutes() []route {
	open := onNode("GET /nodes/{node}/vncwebsocket", nil, required(integer("port", firstPort, firstPort+99)), required(short("vncticket", 512)))
	open.stream = s.nodeWebsocket
	return []route{
		always(onNode("POST /nodes/{node}/termproxy", s.nodeTermProxy, oneOf("cmd", "login"))),
		open,
	}
}

// nodeTermProxy gives a ticket for a login at the node.
func (s *server) nodeTermProxy(ctx context.Context, c *call) (any, error) {
	return s.ticketFor(ctx, c, firstPort)
}

// ticketFor gives a ticket for what has the port.
func (s *server) ticketFor(ctx context.Context, c *call, port int) (obj, error) {
	keys, err := s.signingKeys(ctx)
	if err != nil {
		return nil, err
	}
	random := make([]byte, console.PasswordSize*3/4)
	_, _ = rand.Read(random) // never fails
	of := c.console(port)
	ticket := keys.ConsoleTicket(of, base64.RawURLEncoding.EncodeToString(random), time.Now())
	return obj{"user": of.User, "ticket": ticket, "port": strconv.Itoa(of.Port), "cert": "", "upid": ""}, nil
}

// nodeWebsocket lets the holder of a ticket of nodeTermProxy log in. root has done so already; everybody else is asked for the name and the password of a user of the node.
func (s *server) nodeWebsocket(w http.ResponseWriter, r *http.Request, c *call) error {
	if _, err := s.verifyConsole(c); err != nil {
		return err
	}
	if r.Header.Get("Upgrade") == "" {
		return errorf(http.StatusBadRequest, "the console of node %s is a websocket", c.node)
	}
	user := ""
	if c.who.ID() == access.Root {
		user = "root"
	}
	var terminal Terminal
	open := func() (_ io.ReadWriteCloser, err error) {
		terminal, err = s.b.Login(user)
		return terminal, err
	}
	return s.console(w, r, c, open, func(client *socket) (io.Reader, error) {
		return console.ServeTerminal(client, c.who.ID()+":"+c.args["vncticket"], func(columns, rows uint16) { _ = terminal.Resize(columns, rows) })
	})
}
