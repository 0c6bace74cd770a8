package tunnel

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
)

// Config configures the process at one end of the tunnel, or a relay.
type Config struct {
	Key []byte `json:"key"`
	// Addresses are passed to [Connect]. Without any, the end listens.
	Addresses []string `json:"addresses,omitempty"`
	// Connections is passed to [Receive]. Without any, a relay sends.
	Connections int `json:"connections,omitempty"`
	// Remotes is the number of inherited network sockets. [Files] sets it.
	Remotes int `json:"remotes,omitempty"`
}

// firstFile is the first descriptor after the standard ones.
const firstFile = 3

// Files returns the files that the process running [Main] or [RelayMain] must inherit after its standard ones: the
// configuration, local and remotes. The caller closes the first, which Files creates.
//
//	Role       local                         remotes
//	[Connect]  the stream's socket           none
//	[Accept]   the stream's socket           listeners
//	[Send]     a listener                    connections
//	[Receive]  the directory of RelaySocket  one listener
func Files(o Config, local *os.File, remotes []*os.File) ([]*os.File, error) {
	o.Remotes = len(remotes)
	text, err := json.Marshal(o)
	if err != nil {
		return nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("tunnel: %w", err)
	}
	defer w.Close()
	if _, err := w.Write(text); err != nil { // far below a pipe's capacity
		r.Close()
		return nil, fmt.Errorf("tunnel: %w", err)
	}
	return append([]*os.File{r, local}, remotes...), nil
}

// inherited returns the arguments of the parent's call of [Files].
func inherited() (o Config, local *os.File, remotes []*os.File, err error) {
	configFile := os.NewFile(firstFile, "order")
	defer configFile.Close()
	if err := json.NewDecoder(configFile).Decode(&o); err != nil {
		return o, nil, nil, fmt.Errorf("tunnel: this command is for internal use by the agent: %w", err)
	}
	for i := range o.Remotes {
		remotes = append(remotes, os.NewFile(uintptr(firstFile+2+i), "remote"))
	}
	return o, os.NewFile(firstFile+1, "local"), remotes, nil
}

// Main runs one end with the files that it inherited; see [Files].
func Main(ctx context.Context) error {
	o, f, remotes, err := inherited()
	if err != nil {
		return err
	}
	local, err := net.FileConn(f)
	f.Close()
	if err != nil {
		return fmt.Errorf("tunnel: %w", err)
	}
	if len(o.Addresses) > 0 {
		return Connect(ctx, local, o.Key, o.Addresses)
	}
	var listeners []net.Listener
	for _, f := range remotes {
		l, err := net.FileListener(f)
		f.Close()
		if err != nil {
			return fmt.Errorf("tunnel: %w", err)
		}
		listeners = append(listeners, l)
	}
	return Accept(ctx, local, o.Key, listeners)
}

// RelaySocket is the name of the Unix socket between a QEMU and its relay, in a directory that both have open.
const RelaySocket = "stream"

// SocketIn returns this process's path for RelaySocket in dir. It is short enough for a socket address, and needs no
// access to the directory's parents.
func SocketIn(dir *os.File) string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), RelaySocket) }

// RelayMain runs a relay with the files that it inherited; see [Files].
func RelayMain(ctx context.Context) error {
	o, local, remotes, err := inherited()
	if err != nil {
		return err
	}
	defer local.Close()
	if o.Connections > 0 {
		l, err := net.FileListener(remotes[0])
		remotes[0].Close()
		if err != nil {
			return fmt.Errorf("relay: %w", err)
		}
		return Receive(ctx, l, o.Key, o.Connections, func() (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", SocketIn(local))
		})
	}
	var conns []net.Conn
	for _, f := range remotes {
		defer f.Close() // not earlier, because the agent looks for these descriptors to set their pacing rate
		conn, err := net.FileConn(f)
		if err != nil {
			return fmt.Errorf("relay: %w", err)
		}
		conns = append(conns, conn)
	}
	l, err := net.FileListener(local)
	if err != nil {
		return fmt.Errorf("relay: %w", err)
	}
	return Send(ctx, l, o.Key, conns)
}
