package console

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"io"
	"net/http"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/console"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
)

func (h *Handler) nodeConsoleRoutes() []rest.Route {
	open := rest.OnNode("GET /nodes/{node}/vncwebsocket", nil,
		rest.Required(rest.Integer("port", firstPort, firstPort+99)),
		rest.Required(rest.Secret(rest.MaxText("vncticket", 512))))
	open.Stream = h.nodeWebsocket
	return []rest.Route{
		rest.AllowReadOnly(rest.OnNode("POST /nodes/{node}/termproxy", h.terminalTicket, rest.OneOf("cmd", "login"))),
		h.vncShellRoute(),
		open,
	}
}

// terminalTicket returns a ticket for a node's login or a container's console.
func (h *Handler) terminalTicket(ctx context.Context, c *rest.Call) (any, error) {
	return h.ticketFor(ctx, c, firstPort)
}

// ticketFor returns a ticket for the console with this port number.
func (h *Handler) ticketFor(ctx context.Context, c *rest.Call, port int) (rest.Object, error) {
	return h.ticketWith(ctx, c, port, "")
}

// ticketWith is ticketFor with a signed suffix after the password, which verifyConsole returns with it.
func (h *Handler) ticketWith(ctx context.Context, c *rest.Call, port int, suffix string) (rest.Object, error) {
	keys, err := rest.SigningKeys(ctx, h.accounts)
	if err != nil {
		return nil, err
	}
	random := make([]byte, console.PasswordSize*3/4)
	_, _ = rand.Read(random) // never fails
	target := consoleOf(c, port)
	ticket := keys.ConsoleTicket(target, base64.RawURLEncoding.EncodeToString(random)+suffix, time.Now())
	return rest.Object{
		"user": target.User, "ticket": ticket, "port": strconv.Itoa(target.Port), "cert": "", "upid": "",
	}, nil
}

// nodeWebsocket opens a node login for a ticket from terminalTicket or vncShell. root is logged in directly; everybody
// else gets the node's login prompt.
func (h *Handler) nodeWebsocket(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	secret, err := h.verifyConsole(c)
	if err != nil {
		return err
	}
	if r.Header.Get("Upgrade") == "" {
		return rest.Errorf(http.StatusBadRequest, "the console of node %s requires a WebSocket connection", c.Node)
	}
	user := ""
	if c.Caller.ID() == access.Root {
		user = "root"
	}
	login := func() (api.Terminal, error) { return h.login(user) }
	if c.Args.Int("port", 0) == vncShellPort {
		return h.vncShellWebsocket(w, r, c, secret, "Shell of "+c.Node, login)
	}
	return h.terminalWebsocket(w, r, c, login)
}

// terminalWebsocket serves a verified ticket of termproxy with the terminal that login opens.
func (h *Handler) terminalWebsocket(
	w http.ResponseWriter, r *http.Request, c *rest.Call, login func() (api.Terminal, error),
) error {
	var terminal api.Terminal
	open := func() (_ io.ReadWriteCloser, err error) {
		terminal, err = login()
		return terminal, err
	}
	return h.console(w, r, c, open, func(client *socket) (io.Reader, error) {
		return console.ServeTerminal(client, c.Caller.ID()+":"+c.Args["vncticket"], func(columns, rows uint16) {
			_ = terminal.Resize(columns, rows)
		})
	})
}
