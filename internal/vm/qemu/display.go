package qemu

import (
	"context"
	"fmt"
)

// serveDisplay makes QEMU serve VNC on a socket that only root can connect to. QEMU cannot create a socket in the run
// directory, so it gets a descriptor.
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
	return p.Execute(ctx, "display-update",
		map[string]any{"type": "vnc", "addresses": []map[string]string{{"type": "fd", "str": name}}}, nil)
}
