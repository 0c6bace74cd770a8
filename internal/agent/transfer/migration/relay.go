package migration

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/tunnel"
)

// relayConnectTimeout allows for three lost SYN packets.
const relayConnectTimeout = 10 * time.Second

func relayCommand() []string { return []string{"agent", "relay"} }

// SendThroughRelay implements qemumigrate.QEMU. The agent (the per-node daemon) opens the connections, because a relay
// cannot report why that fails.
func (q migratingVM) SendThroughRelay(
	ctx context.Context, key, address string, s migrate.Stream,
) (socket string, pid int, err error) {
	var remotes []*os.File
	defer func() { sys.CloseAll(remotes) }()
	for range s.Channels + 1 {
		f, err := dialFile(ctx, address, s.MPTCP)
		if err != nil {
			return "", 0, fmt.Errorf("connect for memory migration: %w; check the network to the target", err)
		}
		remotes = append(remotes, f)
	}
	dir, err := q.newKeysDir(ctx, keysLabel)
	if err != nil {
		return "", 0, err
	}
	defer dir.Close()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: tunnel.SocketIn(dir)})
	if err != nil {
		return "", 0, fmt.Errorf("create socket for memory migration: %w", err)
	}
	l.SetUnlinkOnClose(false)
	defer l.Close() //nolint:errcheck // the relay has a copy
	local, err := l.File()
	if err != nil {
		return "", 0, fmt.Errorf("create socket for memory migration: %w", err)
	}
	defer local.Close()
	return q.startRelay(ctx, dir, tunnel.Config{Key: []byte(key)}, local, remotes)
}

func dialFile(ctx context.Context, address string, mptcp bool) (*os.File, error) {
	d := net.Dialer{Timeout: relayConnectTimeout}
	d.SetMultipathTCP(mptcp)
	conn, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.(*net.TCPConn).File()
}

// ReceiveThroughRelay implements qemumigrate.QEMU.
func (q migratingVM) ReceiveThroughRelay(
	ctx context.Context, key, host string, s migrate.Stream,
) (socket, port string, err error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(s.MPTCP)
	l, address, err := listenOn(ctx, lc, host)
	if err != nil {
		return "", "", fmt.Errorf("listen for memory migration: %w", err)
	}
	defer l.Close()
	if _, port, err = net.SplitHostPort(address); err != nil {
		return "", "", err
	}
	dir, err := q.newKeysDir(ctx, keysLabel)
	if err != nil {
		return "", "", err
	}
	defer dir.Close()
	socket, _, err = q.startRelay(ctx, dir, tunnel.Config{Key: []byte(key), Connections: s.Channels + 1}, dir,
		[]*os.File{l})
	return socket, port, err
}

// startRelay starts a relay, and returns its PID and QEMU's path for the socket in dir. The memory passes through that
// socket unencrypted, so only the guest's user can access dir.
func (q migratingVM) startRelay(
	ctx context.Context, dir *os.File, o tunnel.Config, local *os.File, remotes []*os.File,
) (socket string, pid int, err error) {
	files, err := tunnel.Files(o, local, remotes)
	if err != nil {
		return "", 0, err
	}
	defer files[0].Close()
	if pid, err = q.RunHelper(files, relayCommand()...); err != nil {
		return "", 0, err
	}
	given, err := q.giveKeysDir(ctx, dir, keysLabel)
	return path.Join(given, tunnel.RelaySocket), pid, err
}

// stopRelay kills the guest's relay, which an earlier agent may have started. A relay exits by itself unless it waits
// for its QEMU or for an unresponsive peer.
func (q migratingVM) stopRelay() error {
	pids, err := sys.Cgroup(q.Facts().Cgroup).Procs()
	if errors.Is(err, fs.ErrNotExist) || q.exited() {
		return nil
	}
	for _, pid := range pids {
		err = errors.Join(err, killIfRelay(pid))
	}
	if err != nil {
		return fmt.Errorf("stop the migration's relay: %w", err)
	}
	return nil
}

func killIfRelay(pid int) error {
	p, err := os.FindProcess(pid) // it holds a pidfd, so the signal cannot reach a later process with this PID
	if err != nil {
		return err
	}
	defer p.Release()               //nolint:errcheck // it only refers to the process
	args, _ := sys.ProcessArgs(pid) // it may have exited
	if len(args) == 0 || !slices.Equal(args[1:], relayCommand()) {
		return nil
	}
	if err := p.Kill(); !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}
