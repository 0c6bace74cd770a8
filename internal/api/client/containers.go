package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/execstream"
	"sauh.dev/sauh/internal/core/model"
)

func (c *Client) containerURL(node string, id model.VMID, path string) string {
	return c.base + api.Prefix + c.For(model.CT).sauhGuestPath(node, id) + path
}

// Exec runs a command in a container and returns its exit status. The command is killed when ctx is cancelled. Nil
// writers discard the output. A read of r.Stdin may still be in progress when Exec returns; what it reads is discarded.
func (c *Client) Exec(ctx context.Context, node string, id model.VMID, r api.ExecRequest) (int, error) {
	ws, err := c.dial(ctx, c.containerURL(node, id, "/exec"))
	if err != nil {
		return 0, err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	conn := execstream.New(ws)
	defer conn.Close()
	command := execstream.Command{Command: r.Command, Env: r.Env}
	if r.Terminal != nil {
		command.Terminal = new(wireSize(*r.Terminal))
	}
	if err := conn.SendJSON(execstream.Start, command); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	wg.Go(func() {
		sendSizes(ctx, conn, r.Resize)
		conn.Close()
	})
	go func() { // not awaited: nothing can interrupt a read of a terminal
		if err := sendInput(conn, r.Stdin); err != nil {
			cancel(fmt.Errorf("read the command's input: %w", err))
		}
	}()
	status, err := receiveOutput(conn, r)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return status, err
}

func wireSize(s api.TerminalSize) execstream.Size {
	clamp := func(n int) uint16 { return uint16(min(max(n, 0), math.MaxUint16)) }
	return execstream.Size{Columns: clamp(s.Columns), Rows: clamp(s.Rows)}
}

// sendSizes forwards terminal sizes until ctx is cancelled.
func sendSizes(ctx context.Context, conn *execstream.Conn, sizes <-chan api.TerminalSize) {
	for {
		select {
		case <-ctx.Done():
			return
		case size, open := <-sizes:
			if !open || conn.SendJSON(execstream.Resize, wireSize(size)) != nil {
				sizes = nil
			}
		}
	}
}

// sendInput returns only the errors of stdin, which may be nil. receiveOutput reports those of the connection.
func sendInput(conn *execstream.Conn, stdin io.Reader) error {
	for buf := make([]byte, 64<<10); stdin != nil; {
		n, err := stdin.Read(buf)
		if n > 0 && conn.Send(execstream.Stdin, buf[:n]) != nil || errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
	}
	_ = conn.Send(execstream.Stdin, nil)
	return nil
}

func receiveOutput(conn *execstream.Conn, r api.ExecRequest) (int, error) {
	outputs := map[execstream.Type]io.Writer{execstream.Stdout: r.Stdout, execstream.Stderr: r.Stderr}
	for {
		typ, content, err := conn.Receive()
		if closed, ok := errors.AsType[websocket.CloseError](err); ok && closed.Reason != "" {
			return 0, fmt.Errorf("the node ended the command: %s", closed.Reason)
		}
		if err != nil {
			return 0, fmt.Errorf("the connection ended before the command did: %w", err)
		}
		if w := outputs[typ]; w != nil {
			if _, err := w.Write(content); err != nil {
				return 0, fmt.Errorf("write the command's output: %w", err)
			}
		}
		if typ != execstream.Exit {
			continue
		}
		var result execstream.Result
		if err := json.Unmarshal(content, &result); err != nil {
			return 0, fmt.Errorf("decode the command's result: %w", err)
		}
		if result.Error != "" {
			return 0, &Error{
				Status: http.StatusInternalServerError, Message: result.Error, kind: api.ErrorOfKind(result.Kind),
			}
		}
		return result.Status, nil
	}
}

// Push writes a file in a container.
func (c *Client) Push(
	ctx context.Context, node string, id model.VMID, file api.ContainerFile, content io.Reader,
) error {
	v := values("path", file.Path, "user", file.User, "group", file.Group)
	if file.Mode != 0 {
		v.Set("perms", strconv.FormatUint(uint64(file.Mode), 8))
	}
	source := &failingReader{Reader: content}
	target := c.containerURL(node, id, "/file?"+v.Encode())
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, target, io.NopCloser(source))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	req.Header.Set("Expect", "100-continue")
	err = c.send(req, nil)
	if cause := source.err.Load(); cause != nil {
		return fmt.Errorf("read the content of %s: %w", file.Path, *cause)
	}
	return err
}

// failingReader remembers an error of its reader, which the transport would report as a broken connection.
type failingReader struct {
	io.Reader
	err atomic.Pointer[error]
}

func (r *failingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err.Store(&err)
	}
	return n, err
}

// Pull opens a file of a container. The caller closes it. If the transfer breaks, a read fails instead of reaching EOF.
func (c *Client) Pull(ctx context.Context, node string, id model.VMID, path string) (io.ReadCloser, error) {
	target := c.containerURL(node, id, "/file?"+values("path", path).Encode())
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.connError(ctx, err)
	}
	if resp.StatusCode >= http.StatusBadRequest {
		defer resp.Body.Close()
		b, _ := io.ReadAll(resp.Body) // on error, the status line suffices
		return nil, responseError(resp, b)
	}
	return resp.Body, nil
}

// ContainerInterfaces lists the network interfaces of a running container.
func (c *Client) ContainerInterfaces(
	ctx context.Context, node string, id model.VMID,
) ([]api.ContainerInterface, error) {
	var rows []struct {
		Name      string `json:"name"`
		MAC       string `json:"hwaddr"`
		Addresses []struct {
			Address string `json:"ip-address"`
			Prefix  int    `json:"prefix"`
		} `json:"ip-addresses"`
	}
	err := c.get(ctx, c.For(model.CT).guestPath(node, id)+"/interfaces", nil, &rows)
	var list []api.ContainerInterface
	for _, row := range rows {
		nic := api.ContainerInterface{Name: row.Name, MAC: row.MAC}
		for _, a := range row.Addresses {
			nic.Addresses = append(nic.Addresses, a.Address+"/"+strconv.Itoa(a.Prefix))
		}
		list = append(list, nic)
	}
	return list, err
}
