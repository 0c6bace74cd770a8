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

// display is the name of the graphical console's port.
const display = "display"

// guestPorts returns a guest's console ports. Clients address them by numbers from firstPort, on which nothing listens.
func guestPorts() []string { return []string{display, "serial0", "serial1", "serial2", "serial3"} }

const firstPort = 5900

// displayTimeout bounds the handshake with a display, which never responds if its guest is frozen.
const displayTimeout = 5 * time.Second

func (h *Handler) vncWebsocketRoute() rest.Route {
	rt := rest.OnNode("GET /nodes/{node}/qemu/{vmid}/vncwebsocket", nil,
		rest.Required(rest.Integer("port", firstPort, firstPort+99)),
		rest.Required(rest.Secret(rest.MaxText("vncticket", 512))))
	rt.Stream = h.vncWebsocket
	return rt
}

// vncProxy returns a ticket for the display.
func (h *Handler) vncProxy(ctx context.Context, c *rest.Call) (any, error) {
	response, err := h.consoleTicket(ctx, c, display)
	if err == nil && c.Args.Bool("generate-password") {
		response["password"] = response["ticket"].(string)[:console.PasswordSize]
	}
	return response, err
}

// termProxy returns a ticket for a serial port.
func (h *Handler) termProxy(ctx context.Context, c *rest.Call) (any, error) {
	return h.consoleTicket(ctx, c, cmp.Or(c.Args["serial"], "serial0"))
}

func (h *Handler) consoleTicket(ctx context.Context, c *rest.Call, name string) (rest.Object, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	// Browsers do not tell a page why a WebSocket was refused, so open the port now to report any error.
	port, err := h.openPort(ctx, id, name)
	if err != nil {
		return nil, err
	}
	_ = port.Close()
	return h.ticketFor(ctx, c, firstPort+slices.Index(guestPorts(), name))
}

func consoleOf(c *rest.Call, port int) access.Console {
	path, _ := consolePath(c)
	return access.Console{User: c.Caller.ID(), Path: path, Port: port}
}

// verifyConsole verifies the request's console ticket, and returns the password in it.
func (h *Handler) verifyConsole(c *rest.Call) (password string, err error) {
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return "", err
	}
	password, err = db.Keys.VerifyConsole(c.Args["vncticket"], consoleOf(c, int(c.Args.Int("port", 0))), time.Now())
	if err != nil {
		return "", rest.Errorf(http.StatusUnauthorized, "permission denied - invalid PVEVNC ticket")
	}
	return password, nil
}

// vncWebsocket opens the console for a ticket from vncProxy or termProxy.
func (h *Handler) vncWebsocket(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	password, err := h.verifyConsole(c)
	if err != nil {
		return err
	}
	name := guestPorts()[c.Args.Int("port", 0)-firstPort] // tickets exist only for valid ports
	return h.guestConsole(w, r, c, name, func(client *socket) (io.Reader, error) {
		if name == display {
			return client, console.ServeDisplay(client, password)
		}
		// a serial port has no window size
		return console.ServeTerminal(client, c.Caller.ID()+":"+c.Args["vncticket"], nil)
	})
}

// openPort connects to a guest's port. For a display, it also completes the RFB handshake.
func (h *Handler) openPort(ctx context.Context, id model.VMID, name string) (io.ReadWriteCloser, error) {
	port, err := h.guests.Console(ctx, id, name)
	if err != nil || name != display {
		return port, err
	}
	err = withTimeout(min(displayTimeout, h.timeouts.Idle), func() { _ = port.Close() }, func() error {
		return console.ConnectDisplay(port)
	})
	if err != nil {
		_ = port.Close()
		return nil, model.Errorf(model.ErrUnavailable, "cannot open the display of VM %d: %v", id, err)
	}
	return port, nil
}
