package qemu

import (
	"context"
	"fmt"
)

// serveDisplay has QEMU speak VNC at a socket of which root alone can be a client. It gets the socket from here because it could not make
// one there.
func (p *Process) serveDisplay(ctx context.Context) error {
	if !p.Spec().Display {
		return nil
	}
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	socket, err := listen(p.Spec().DisplaySocket())
	if err != nil {
		return fmt.Errorf("display of guest %s: %w", p.vmid, err)
	}
	defer socket.Close()
	const name = "display"
	if err := conn.ExecuteWith(ctx, socket, "getfd", map[string]string{"fdname": name}, nil); err != nil {
		return fmt.Errorf("display of guest %s: %w", p.vmid, p.explain(err))
	}
	return p.Execute(ctx, "display-update", map[string]any{"type": "vnc", "addresses": []map[string]string{{"type": "fd", "str": name}}}, nil)
}
