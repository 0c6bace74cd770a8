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

// lease is how long the server keeps the locks of a client that is silent; the kernel takes no less. Its default is 90 s.
const lease = 10 * time.Second

// The flags of exports, NFSEXP_… of the kernel's include/uapi/linux/nfsd/export.h.
const (
	readOnly     = 0x1
	anyPort      = 0x2
	rootSquash   = 0x4
	noSubtree    = 0x400
	withFSID     = 0x2000
	usual        = anyPort | noSubtree | withFSID
	never        = 0x7fffffff // the time at which the kernel would ask again
	nobody       = 65534
	numberedFSID = 1
)

// The numbers of the exported file systems; clients begin at 0.
const (
	root = iota
	small
	squashed
)

// export tells the kernel's server what rpc.mountd would answer it: see fs/nfsd/export.c.
func export(path string, fsid, flags int) error {
	for _, answer := range []struct{ channel, line string }{
		{"nfsd.export", fmt.Sprintf("client %s %d %d %d %d %d\n", path, never, flags, nobody, nobody, fsid)},
		{"nfsd.fh", fmt.Sprintf("client %d \\x%02x000000 %d %s\n", numberedFSID, fsid, never, path)},
	} {
		if err := tell("/proc/net/rpc/"+answer.channel+"/channel", answer.line); err != nil {
			return err
		}
	}
	return nil
}

func tell(file, text string) error {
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
	// Without a place for the names of its clients the server does not end its grace period when it is told.
	if err := os.MkdirAll("/var/lib/nfs/v4recovery", 0o755); err != nil {
		return err
	}
	return errors.Join(exportAll(), setServer("nfsv4leasetime", strconv.Itoa(int(lease.Seconds()))), setServer("versions", "-2 -3 +4 +4.1 +4.2"), runServer(), setServer("v4_end_grace", "Y"))
}

// exportAll says who may use what. A server that ends forgets it.
func exportAll() error {
	return errors.Join(
		tell("/proc/net/rpc/auth.unix.ip/channel", fmt.Sprintf("nfsd 127.0.0.1 %d client\n", never)),
		export(exported, root, usual), export(exported+"/small", small, usual), export(exported+"/squashed", squashed, usual|rootSquash))
}

func runServer() error {
	return errors.Join(setServer("portlist", "tcp 2049"), setServer("threads", "4"))
}

// stopServer ends it. It forgets who has what open and locked, as if it had booted.
func stopServer() error { return setServer("threads", "0") }

func setServer(key, value string) error {
	if err := tell("/proc/fs/nfsd/"+key, value+"\n"); err != nil {
		return fmt.Errorf("NFS server: %w", err)
	}
	return nil
}

// line is a connection to the server that can be cut: then nothing comes through, and nothing says so.
type line struct {
	port string
	cut  sync.RWMutex
}

func newLine(t *testing.T) *line {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	l := &line{port: port}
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
			go l.carry(client, server)
			go l.carry(server, client)
		}
	}()
	return l
}

func (l *line) carry(from, to net.Conn) {
	defer to.Close()
	buf := make([]byte, 1<<16)
	for {
		n, err := from.Read(buf)
		l.cut.RLock()
		_, werr := to.Write(buf[:n])
		l.cut.RUnlock()
		if err != nil || werr != nil {
			return
		}
	}
}
