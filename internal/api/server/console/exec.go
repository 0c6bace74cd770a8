package console

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/execstream"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

func (h *Handler) execRoute() rest.Route {
	rt := rest.OnNode("GET /sauh/nodes/{node}/lxc/{vmid}/exec", nil)
	rt.Stream = h.exec
	return rt
}

// exec runs a command in a container. Like a console, it ends when the user loses the privilege.
func (h *Handler) exec(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	id, err := h.checkOwner(r.Context(), c)
	if err != nil {
		return err
	}
	if r.Header.Get("Upgrade") == "" {
		return rest.Errorf(http.StatusBadRequest, "exec requires a WebSocket connection; use 'sauh ct exec %d'", id)
	}
	allowed := func() error {
		caller, err := c.CurrentPrivileges()
		if err != nil {
			return err
		}
		return caller.Need(rest.GuestPath(c), rest.EnterPrivilege)
	}
	if err := cmp.Or(allowed(), h.mayEnter(r.Context(), h.guests, c)); err != nil {
		c.Audit(r, err)
		return err
	}
	release, err := h.open.acquire(c.Caller.ID())
	if err != nil {
		return err
	}
	defer release()
	client, err := accept(w, r, h.timeouts.Idle)
	if err != nil { // accept has responded
		return nil
	}
	c.Audit(r, nil)
	ctx, cancel := context.WithCancel(client.ctx)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	conn := execstream.New(client.ws)
	defer conn.Close()
	wg.Go(func() {
		defer cancel()
		h.watch(client, allowed, conn.Done())
	})
	var command execstream.Command
	timeout := func() { client.closeWith(errors.New("no command was sent")) }
	if err := withTimeout(h.timeouts.Login, timeout, func() error { return readCommand(conn, &command) }); err != nil {
		client.closeWith(err)
		return nil
	}
	stdin, feed := io.Pipe()
	defer func() { _ = stdin.Close() }()
	wg.Go(func() { _ = feed.CloseWithError(copyInput(feed, conn)) })
	_ = conn.SendJSON(execstream.Exit, h.run(ctx, id, command, stdin, conn)) // fails if the client has gone
	return nil
}

func readCommand(conn *execstream.Conn, command *execstream.Command) error {
	typ, content, err := conn.Receive()
	if err != nil {
		return err
	}
	if typ != execstream.Start || json.Unmarshal(content, command) != nil {
		return errors.New("the first message must be a command")
	}
	return nil
}

// copyInput returns nil at the end of the input.
func copyInput(to io.Writer, conn *execstream.Conn) error {
	for {
		typ, content, err := conn.Receive()
		switch {
		case err != nil:
			return err
		case typ != execstream.Stdin:
			return errors.New("the client sent an unexpected message")
		case len(content) == 0:
			return nil
		}
		if _, err := to.Write(content); err != nil {
			return err
		}
	}
}

func (h *Handler) run(
	ctx context.Context, id model.VMID, command execstream.Command, stdin io.Reader, conn *execstream.Conn,
) execstream.Result {
	r := api.ExecRequest{
		Command: command.Command, Env: command.Env,
		Stdin: stdin, Stdout: conn.Writer(execstream.Stdout), Stderr: conn.Writer(execstream.Stderr),
	}
	if command.Terminal != nil {
		r.Terminal, r.Resize = new(command.Terminal.Terminal()), conn.Sizes()
	}
	status, err := h.containers.Exec(ctx, id, r)
	if err != nil {
		return execstream.Result{Error: rest.Explain(err), Kind: api.KindOf(err)}
	}
	return execstream.Result{Status: status}
}
