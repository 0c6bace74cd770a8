package console

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api/console"
	"sauh.dev/sauh/internal/api/rest"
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

func (h *Handler) vncWebsocketRoute() rest.Route {
	rt := rest.OnNode("GET /nodes/{node}/qemu/{vmid}/vncwebsocket", nil,
		rest.Required(rest.Integer("port", firstPort, firstPort+99)), rest.Required(rest.Secret(rest.MaxText("vncticket", 512))))
	rt.Stream = h.vncWebsocket
	return rt
}

// vncProxy gives a ticket for the display.
func (h *Handler) vncProxy(ctx context.Context, c *rest.Call) (any, error) {
	answer, err := h.consoleTicket(ctx, c, display)
	if err == nil && c.Args.Bool("generate-password") {
		answer["password"] = answer["ticket"].(string)[:console.PasswordSize]
	}
	return answer, err
}

// termProxy gives a ticket for a serial port.
func (h *Handler) termProxy(ctx context.Context, c *rest.Call) (any, error) {
	return h.consoleTicket(ctx, c, cmp.Or(c.Args["serial"], "serial0"))
}

func (h *Handler) consoleTicket(ctx context.Context, c *rest.Call, name string) (rest.Object, error) {
	id, err := h.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	// Browsers do not tell a page why a websocket was refused, so what speaks against it is said here.
	port, err := h.openPort(ctx, id, name)
	if err != nil {
		return nil, err
	}
	_ = port.Close()
	return h.ticketFor(ctx, c, firstPort+slices.Index(guestPorts(), name))
}

func consoleOf(c *rest.Call, port int) access.Console {
	path, _ := consolePath(c)
	return access.Console{User: c.Who.ID(), Path: path, Port: port}
}

// verifyConsole looks at the ticket that opens a console, and gives the password in it.
func (h *Handler) verifyConsole(c *rest.Call) (password string, err error) {
	book, err := rest.LoadBook(h.accounts)
	if err != nil {
		return "", err
	}
	password, err = book.Keys.VerifyConsole(c.Args["vncticket"], consoleOf(c, int(c.Args.Int("port", 0))), time.Now())
	if err != nil {
		return "", rest.Errorf(http.StatusUnauthorized, "permission denied - invalid PVEVNC ticket")
	}
	return password, nil
}

// vncWebsocket opens what a ticket of vncProxy or termProxy is for.
func (h *Handler) vncWebsocket(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	password, err := h.verifyConsole(c)
	if err != nil {
		return err
	}
	name := guestPorts()[c.Args.Int("port", 0)-firstPort] // there are no tickets for others
	return h.guestConsole(w, r, c, name, func(client *socket) (io.Reader, error) {
		if name == display {
			return client, console.ServeDisplay(client, password)
		}
		return console.ServeTerminal(client, c.Who.ID()+":"+c.Args["vncticket"], nil) // a serial port knows of no window
	})
}

// openPort connects to a port of a guest. A display is ready for whoever has logged in.
func (h *Handler) openPort(ctx context.Context, id model.VMID, name string) (io.ReadWriteCloser, error) {
	port, err := h.guests.Console(ctx, id, name)
	if err != nil || name != display {
		return port, err
	}
	err = within(min(displayPatience, h.timeouts.Idle), func() { _ = port.Close() }, func() error { return console.AskDisplay(port) })
	if err != nil {
		_ = port.Close()
		return nil, model.Errorf(model.ErrUnavailable, "cannot open the display of VM %d: %v", id, err)
	}
	return port, nil
}
