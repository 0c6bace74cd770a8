package block

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage/nbd"
)

// A process has one NBD server. It runs while it has exports, and local readers share it.

// localSocket is QEMU's name for the socket that Connect passes to it.
const localSocket = "sauh-view"

// Export is an export of the NBD server.
type Export struct {
	ID string `json:"id"`
	// Node is also the name under which clients request it, unless Name is set.
	Node     string   `json:"node-name"`
	Name     string   `json:"name,omitempty"`
	Writable bool     `json:"writable,omitempty"`
	Bitmaps  []Bitmap `json:"bitmaps,omitempty"`
}

// SocketTaker is a process that cannot create a socket itself, such as a VM's QEMU.
type SocketTaker interface {
	GiveSocket(ctx context.Context, socket *os.File, name string) error
}

// Connect returns n connections to the server at a private path, before the handshake. It starts the server unless
// that already serves exports there. For a [SocketTaker], path may be "" if no other reader will join.
func (m Monitor) Connect(ctx context.Context, path string, n int) ([]*net.UnixConn, error) {
	exports, err := m.exports(ctx)
	if err != nil {
		return nil, err
	}
	if len(exports) > 0 {
		if conns, err := nbd.Dial(ctx, path, n); err == nil {
			return conns, nil
		}
	}
	if err := m.StopServer(ctx); err != nil { // an interrupted operation may have left one
		return nil, err
	}
	taker, ok := m.qemu.(SocketTaker)
	if !ok {
		if err := m.startLocal(ctx, address("unix", "path", path)); err != nil {
			return nil, err
		}
		return nbd.Dial(ctx, path, n)
	}
	socket, conns, err := nbd.Listen(ctx, path, n)
	if err != nil {
		return nil, fmt.Errorf("create socket: %w", err)
	}
	defer socket.Close()
	if err = taker.GiveSocket(ctx, socket, localSocket); err == nil {
		err = m.startLocal(ctx, address("fd", "str", localSocket))
	}
	if err != nil {
		CloseAll(conns)
		return nil, err
	}
	return conns, nil
}

// CloseAll closes the connections of [Monitor.Connect].
func CloseAll(conns []*net.UnixConn) {
	for _, c := range conns {
		_ = c.Close()
	}
}

func address(kind, key, value string) map[string]any {
	return map[string]any{"type": kind, "data": map[string]string{key: value}}
}

// startLocal starts a server for any number of clients, which may delay their handshake.
func (m Monitor) startLocal(ctx context.Context, addr map[string]any) error {
	args := map[string]any{"addr": addr, "max-connections": 0, "handshake-max-seconds": 0}
	err := m.do(ctx, "nbd-server-start", args, nil)
	if isQMPError(err) { // by a process that still runs on QEMU before 10.0
		delete(args, "handshake-max-seconds")
		err = m.do(ctx, "nbd-server-start", args, nil)
	}
	return err
}

// ServeRemote starts the server for another node, on a socket that QEMU has under a name. credentials is the ID of a
// TLS object, or "". It fails if the server is running.
func (m Monitor) ServeRemote(ctx context.Context, socket, credentials string) error {
	args := map[string]any{"addr": address("fd", "str", socket)}
	if credentials != "" {
		args["tls-creds"] = credentials
	}
	return m.do(ctx, "nbd-server-start", args, nil)
}

// StopServer removes all exports, disconnects their clients and stops the server. It is idempotent.
func (m Monitor) StopServer(ctx context.Context) error {
	return m.doIgnoringRefusal(ctx, "nbd-server-stop", nil)
}

// typedExport is an export as QMP has it. A storage daemon also has FUSE exports.
type typedExport struct {
	Type string `json:"type"`
	Export
}

// Export adds an export to the running server.
func (m Monitor) Export(ctx context.Context, e Export) error {
	return m.do(ctx, "block-export-add", typedExport{"nbd", e}, nil)
}

// Serve starts the server at a private path and adds an export, unless that has been done.
func (m Monitor) Serve(ctx context.Context, path string, e Export) error {
	if all, err := m.exports(ctx); err != nil || slices.Contains(all, e.ID) {
		return err
	}
	if _, err := m.Connect(ctx, path, 0); err != nil {
		return err
	}
	return m.Export(ctx, e)
}

// Unexport removes an export and disconnects its clients. The server stops with its last export. It is idempotent.
func (m Monitor) Unexport(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return wait.Until(ctx, pollInterval, func() (bool, error) {
		switch all, err := m.exports(ctx); {
		case err != nil:
			return false, err
		case !slices.ContainsFunc(all, func(other string) bool { return other != id }):
			return true, m.StopServer(ctx)
		case !slices.Contains(all, id):
			return true, nil
		}
		return false, m.doIgnoringRefusal(ctx, "block-export-del", map[string]string{"id": id, "mode": "hard"})
	})
}

// exports returns the IDs of the server's exports.
func (m Monitor) exports(ctx context.Context) (ids []string, err error) {
	var all []typedExport
	err = m.do(ctx, "query-block-exports", nil, &all)
	for _, e := range all {
		if e.Type == "nbd" {
			ids = append(ids, e.ID)
		}
	}
	return ids, err
}
