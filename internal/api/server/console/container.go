package console

import (
	"context"
	"io"
	"net/http"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// containerPort is the name of a container's only console.
const containerPort = "tty"

// containerRoutes serve a container's console like a node's shell: as a terminal, or drawn on a VNC display.
func (h *Handler) containerRoutes() []rest.Route {
	const base = "/nodes/{node}/lxc/{vmid}"
	raw := rest.OnNode("GET /sauh"+base+"/console", nil)
	raw.Stream = func(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
		return h.guestConsole(w, r, c, containerPort, func(client *socket) (io.Reader, error) { return client, nil })
	}
	open := rest.ForContainers(h.vncWebsocketRoute())
	open.Stream = h.containerWebsocket
	ticket := func(rt rest.Route) rest.Route { return rest.AllowReadOnly(rest.Before(rt, h.needRunning)) }
	return []rest.Route{
		raw, open, h.execRoute(),
		ticket(rest.OnNode("POST "+base+"/termproxy", h.terminalTicket)),
		ticket(rest.OnNode("POST "+base+"/vncproxy", h.vncShell, vncShellParams()...)),
	}
}

// needRunning refuses a ticket for a stopped container: browsers do not tell a page why a WebSocket was refused.
func (h *Handler) needRunning(ctx context.Context, c *rest.Call) error {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return err
	}
	g, err := h.guests.Get(ctx, id)
	if err == nil && g.Status != "running" {
		err = model.Errorf(model.ErrUnavailable, "CT %d not running; start it with 'sauh ct start %d'", id, id)
	}
	return err
}

func (h *Handler) containerWebsocket(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	secret, err := h.verifyConsole(c)
	if err != nil {
		return err
	}
	id, err := h.consoleGuest(r, c)
	if err != nil {
		return err
	}
	open := func() (api.Terminal, error) {
		port, err := h.guests.Console(r.Context(), id, containerPort)
		if terminal, ok := port.(api.Terminal); ok || err != nil {
			return terminal, err
		}
		return fixedSize{port}, nil
	}
	if c.Args.Int("port", 0) == vncShellPort {
		return h.vncShellWebsocket(w, r, c, secret, "CT "+id.String(), open)
	}
	return h.terminalWebsocket(w, r, c, open)
}

// fixedSize is a console that has no window size.
type fixedSize struct{ io.ReadWriteCloser }

func (fixedSize) Resize(_, _ uint16) error { return nil }
