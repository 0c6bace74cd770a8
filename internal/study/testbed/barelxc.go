package testbed

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/lab"
)

//go:embed barelxc.sh
var bareScript string

// prepareBare mounts a root file system in a node, as an administrator would without Sauh. start runs lxc-start on it
// and does not wait. The caller calls stop, which returns when the file system is unmounted.
func (l *Lab) prepareBare(ctx context.Context, node, disk, mac string) (start, stop func() error, err error) {
	cmd := l.lab.Exec(ctx, node, "unshare", "--mount", "sh", "-c", bareScript, "sh", disk, mac)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := cmp.Or(inErr, outErr); err != nil {
		return nil, nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, nil, err
	}
	start = func() error {
		_, err := io.WriteString(in, "start\n")
		return err
	}
	stop = func() error {
		if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
			return fmt.Errorf("run bare LXC on %s: %w: %s", node, err, bytes.TrimSpace(stderr.Bytes()))
		}
		return nil
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return nil, nil, cmp.Or(stop(), err)
	}
	return start, stop, nil
}

// pinNeighbor adds a static ARP entry for a guest in the namespace of the probes (the measuring clients), until release
// is called.
func (l *Lab) pinNeighbor(ctx context.Context, g *Guest) (release func(), err error) {
	entry := []string{g.address.Addr().String(), "dev", string(lab.Mgmt), "lladdr", g.mac()}
	err = l.run(ctx, lab.SupervisorName, append([]string{"ip", "neighbor", "replace"}, entry...)...)
	return func() {
		l.testbed.Recorder.Warn("remove a static ARP entry",
			l.run(context.WithoutCancel(ctx), lab.SupervisorName,
				append([]string{"ip", "neighbor", "delete"}, entry...)...))
	}, err
}
