package tunnel

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
)

// Config configures the process at one end of the tunnel.
type Config struct {
	Key []byte `json:"key"`
	// Addresses are passed to [Connect]. Without any, the end listens.
	Addresses []string `json:"addresses,omitempty"`
	// Listeners is the number of inherited sockets for [Accept].
	Listeners int `json:"listeners,omitempty"`
}

// firstFile is the first descriptor after the standard ones.
const firstFile = 3

// Files returns the files that the process running [Main] must inherit after its standard ones: the configuration, the
// stream's socket and the listeners. The caller closes the first, which Files creates.
func Files(o Config, local *os.File, listeners []*os.File) ([]*os.File, error) {
	o.Listeners = len(listeners)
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
	return append([]*os.File{r, local}, listeners...), nil
}

// Main runs one end with the files that it inherited; see [Files].
func Main(ctx context.Context) error {
	configFile := os.NewFile(firstFile, "order")
	var o Config
	err := json.NewDecoder(configFile).Decode(&o)
	configFile.Close()
	if err != nil {
		return fmt.Errorf("tunnel: this command is for internal use by the agent: %w", err)
	}
	f := os.NewFile(firstFile+1, "stream")
	local, err := net.FileConn(f)
	f.Close()
	if err != nil {
		return fmt.Errorf("tunnel: %w", err)
	}
	if len(o.Addresses) > 0 {
		return Connect(ctx, local, o.Key, o.Addresses)
	}
	var listeners []net.Listener
	for i := range o.Listeners {
		f := os.NewFile(uintptr(firstFile+2+i), "listener")
		l, err := net.FileListener(f)
		f.Close()
		if err != nil {
			return fmt.Errorf("tunnel: %w", err)
		}
		listeners = append(listeners, l)
	}
	return Accept(ctx, local, o.Key, listeners)
}
