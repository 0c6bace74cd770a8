//go:build vm

package nfs

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"
)

// exported is the directory that clients see as "/".
const exported = "/srv"

// lease is how long the server keeps an unresponsive client's locks. It is the kernel's minimum; the default is 90 s.
const lease = 10 * time.Second

// The flags of exports, NFSEXP_… of the kernel's include/uapi/linux/nfsd/export.h.
const (
	readOnly     = 0x1
	anyPort      = 0x2
	rootSquash   = 0x4
	noSubtree    = 0x400
	withFSID     = 0x2000
	usual        = anyPort | noSubtree | withFSID
	never        = 0x7fffffff // an expiry time that is never reached
	nobody       = 65534
	numberedFSID = 1
)

// The numbers of the exported file systems; clients begin at 0.
const (
	root = iota
	small
	squashed
)

// export fills the kernel server's export cache, as rpc.mountd would; see fs/nfsd/export.c.
func export(path string, fsid, flags int) error {
	for _, answer := range []struct{ channel, line string }{
		{"nfsd.export", fmt.Sprintf("client %s %d %d %d %d %d\n", path, never, flags, nobody, nobody, fsid)},
		{"nfsd.fh", fmt.Sprintf("client %d \\x%02x000000 %d %s\n", numberedFSID, fsid, never, path)},
	} {
		if err := writeControl("/proc/net/rpc/"+answer.channel+"/channel", answer.line); err != nil {
			return err
		}
	}
	return nil
}

func writeControl(file, text string) error {
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.WriteString(text); err != nil {
		return fmt.Errorf("write %q: %w", text, err)
	}
	return nil
}

func startServer() error {
	// Without a client recovery directory, the server refuses to end its grace period early.
	if err := os.MkdirAll("/var/lib/nfs/v4recovery", 0o755); err != nil {
		return err
	}
	return errors.Join(exportAll(), setServer("nfsv4leasetime", strconv.Itoa(int(lease.Seconds()))),
		setServer("versions", "-2 -3 +4 +4.1 +4.2"), runServer(), setServer("v4_end_grace", "Y"))
}

// exportAll sets up the exports. The server forgets them when it stops.
func exportAll() error {
	return errors.Join(
		writeControl("/proc/net/rpc/auth.unix.ip/channel", fmt.Sprintf("nfsd 127.0.0.1 %d client\n", never)),
		export(exported, root, usual), export(exported+"/small", small, usual),
		export(exported+"/squashed", squashed, usual|rootSquash))
}

func runServer() error {
	return errors.Join(setServer("portlist", "tcp 2049"), setServer("threads", "4"))
}

// stopServer stops the server, which loses its open files and locks as in a reboot.
func stopServer() error { return setServer("threads", "0") }

func setServer(key, value string) error {
	if err := writeControl("/proc/fs/nfsd/"+key, value+"\n"); err != nil {
		return fmt.Errorf("NFS server: %w", err)
	}
	return nil
}

// proxy forwards connections to the server. While it is blocked, traffic stalls without an error.
type proxy struct {
	port    string
	blocked sync.RWMutex
}

func newProxy(t *testing.T) *proxy {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	l := &proxy{port: port}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", "127.0.0.1:2049")
			if err != nil {
				_ = client.Close()
				continue
			}
			go l.forward(client, server)
			go l.forward(server, client)
		}
	}()
	return l
}

func (l *proxy) forward(from, to net.Conn) {
	defer to.Close()
	buf := make([]byte, 1<<16)
	for {
		n, err := from.Read(buf)
		l.blocked.RLock()
		_, werr := to.Write(buf[:n])
		l.blocked.RUnlock()
		if err != nil || werr != nil {
			return
		}
	}
}
