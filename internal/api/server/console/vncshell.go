package console

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/console"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/vncshell"
)

const (
	// vncShellPort distinguishes a node's vncshell tickets from its termproxy tickets.
	vncShellPort = firstPort + 1
	// sizeFormat is how a ticket carries the display's size after the password, so that the node keeps no state.
	sizeFormat = "-%dx%d"
)

func (h *Handler) vncShellRoute() rest.Route {
	return rest.AllowReadOnly(rest.OnNode("POST /nodes/{node}/vncshell", h.vncShell,
		append(vncShellParams(), rest.OneOf("cmd", "login"))...))
}

func vncShellParams() []rest.Param {
	return []rest.Param{
		rest.Flag("websocket"),
		rest.Integer("width", vncshell.MinSize, vncshell.MaxWidth),
		rest.Integer("height", vncshell.MinSize, vncshell.MaxHeight),
	}
}

// vncShell returns a ticket for a login on the node or a container's console, shown as a VNC display.
func (h *Handler) vncShell(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Has("websocket") && !c.Args.Bool("websocket") {
		return nil, rest.InvalidParam("websocket",
			"Sauh opens no VNC port; set websocket=1 and connect to vncwebsocket")
	}
	size := fmt.Sprintf(sizeFormat,
		c.Args.Int("width", vncshell.DefaultWidth), c.Args.Int("height", vncshell.DefaultHeight))
	response, err := h.ticketWith(ctx, c, vncShellPort, size)
	if err == nil && c.Args.Bool("websocket") {
		response["password"] = response["ticket"].(string)[:console.PasswordSize]
	}
	return response, err
}

// vncShellWebsocket serves a verified ticket of vncShell. secret is the ticket's password and size, name is the
// display's, and login opens the terminal.
func (h *Handler) vncShellWebsocket(
	w http.ResponseWriter, r *http.Request, c *rest.Call, secret, name string, login func() (api.Terminal, error),
) error {
	password, display := secret[:console.PasswordSize], vncshell.Display{Name: name}
	if _, err := fmt.Sscanf(secret[len(password):], sizeFormat, &display.Width, &display.Height); err != nil {
		return fmt.Errorf("read the display size in the ticket: %w", err)
	}
	var terminal api.Terminal
	var serving sync.WaitGroup
	near, far := net.Pipe()
	defer func() {
		serving.Wait()
		if terminal != nil {
			_ = terminal.Close() // still open if the client did not log in
		}
	}()
	open := func() (io.ReadWriteCloser, error) {
		t, err := login()
		if err != nil {
			return nil, err
		}
		terminal = t
		return near, terminal.Resize(display.Cells())
	}
	return h.console(w, r, c, open, func(client *socket) (io.Reader, error) {
		if err := console.ServeDisplay(client, password); err != nil {
			return nil, err
		}
		serving.Go(func() {
			err := vncshell.Serve(far, terminal, display)
			if err != nil {
				client.closeWith(err)
			}
			_ = far.Close()
		})
		return client, nil
	})
}
