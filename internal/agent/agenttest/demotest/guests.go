package demotest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"sync"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

// WebDisk is the volume that [Node.AddDisk] gives to guest 100.
const WebDisk = "nas:100/vm-100-disk-0.qcow2"

// AddDisk gives guest 100 a disk of 1 GiB, tags and a guest agent.
func (n *Node) AddDisk() {
	n.T.Helper()
	n.NeedQEMU()
	driver := testutil.Value(n.Member.Storages.Driver("nas"))(n.T)
	testutil.Value(driver.Allocate(n.T.Context(), storage.Allocation{
		VMID: 100, Format: storage.QCOW2, Size: 1 << 30,
	}))(n.T)
	n.Put(model.GuestConfigKey("n1", 100),
		"agent: 1\ncores: 2\nmemory: 512\nname: web\ntags: shop;web\nvirtio0: "+WebDisk+",size=1G\n")
}

// Boot starts a VM of this node. n.Console serves its first two serial ports, n.Display its display, and the result its
// guest agent. The VM exits at once when its power button is pressed.
func (n *Node) Boot(id model.VMID) *qgatest.Agent {
	n.T.Helper()
	n.NeedQEMU()
	spec, agent := qemu.Spec{VMID: id, RunDir: n.Paths.QEMURun()}, newGuestAgent()
	n.listen(spec.SerialSocket(0), n.serveConsole)
	n.listen(spec.SerialSocket(1), n.serveConsole)
	n.listen(spec.DisplaySocket(), n.serveDisplay)
	n.T.Cleanup(agent.Close)
	testutil.Must(n.T, agent.Listen(n.T.Context(), spec.AgentSocket()))
	testutil.Must(n.T, n.Start(id))
	q := n.Processes.QEMU(id)
	testutil.Must(n.T, q.Listen(n.T.Context(), spec.SpareSocket()))
	for _, command := range []string{"send-key", "system_reset", "set_password", "expire_password"} {
		q.Handle(command, func(args json.RawMessage) (any, error) { return nil, n.record("QMP."+command, "%s", args) })
	}
	q.Handle("human-monitor-command", func(args json.RawMessage) (any, error) {
		if bytes.Contains(args, []byte(`"info status"`)) {
			return "VM status: running\r\n", nil
		}
		return "unknown command: 'info statuss'\r\n", nil
	})
	exit := func(json.RawMessage) (any, error) { go n.Processes.QEMU(id).Die(); return nil, nil }
	q.Handle("system_powerdown", exit)
	agent.Handle("guest-shutdown", exit)
	return agent
}

func (n *Node) listen(socket string, serve func(net.Conn)) {
	listener := testutil.Value(new(net.ListenConfig).Listen(n.T.Context(), "unix", socket))(n.T)
	var accepting sync.WaitGroup
	n.T.Cleanup(func() { _ = listener.Close(); accepting.Wait() })
	accepting.Go(func() {
		for port, err := listener.Accept(); err == nil; port, err = listener.Accept() {
			n.open(port, serve)
		}
	})
}

func (n *Node) open(port net.Conn, serve func(net.Conn)) {
	n.opened.Add(1)
	go func() {
		defer n.closed.Add(1)
		defer port.Close()
		serve(port)
	}()
}

// WaitForConsoles returns when a console was opened, and all are closed.
func (n *Node) WaitForConsoles() {
	n.T.Helper()
	testutil.Eventually(n.T, "all consoles are closed", func() bool {
		return n.closed.Load() == max(1, n.opened.Load())
	})
}

func (n *Node) serveConsole(port net.Conn) { serveOrEcho(n.Console, port) }

// serveDisplay begins like a VNC server without a password. Errors recur when more is read.
func (n *Node) serveDisplay(port net.Conn) {
	const greeting = "RFB 003.008\n"
	_, _ = io.WriteString(port, greeting)
	_, _ = io.CopyN(io.Discard, port, int64(len(greeting)))
	_, _ = port.Write([]byte{1, 1})
	_, _ = io.CopyN(io.Discard, port, 1)
	_, _ = port.Write(make([]byte, 4))
	serveOrEcho(n.Display, port)
}

func serveOrEcho(serve func(net.Conn), port net.Conn) {
	if serve == nil {
		_, _ = io.Copy(port, port)
		return
	}
	serve(port)
}

// terminal is a connection to n.Console that records its size.
type terminal struct {
	net.Conn
	n *Node
}

func (n *Node) openTerminal() terminal {
	near, far := net.Pipe()
	n.open(far, n.serveConsole)
	return terminal{near, n}
}

func (t terminal) Resize(columns, rows uint16) error {
	return t.n.record("Resize", "%d %d", columns, rows)
}

// Console opens a terminal for a running container, which has no LXC behind it.
func (r guests) Console(ctx context.Context, id model.VMID, port string) (io.ReadWriteCloser, error) {
	if r.Kind(id) == model.CT && r.n.Member.Processes.Get(id) != nil {
		return r.n.openTerminal(), nil
	}
	return r.Guests.Console(ctx, id, port)
}

// spice and screenshots replace what passes a file descriptor to QEMU.
type spice struct {
	api.SPICE
	n *Node
}

type (
	monitor     = api.Monitor // embedded under another name than that of its method
	screenshots struct{ monitor }
)

func (d spice) DialSPICE(_ context.Context, id model.VMID) (io.ReadWriteCloser, error) {
	return d.n.openTerminal(), d.n.record("SPICE.DialSPICE", "%d", id)
}

func (screenshots) Screenshot(context.Context, model.VMID) ([]byte, error) {
	return []byte("\x89PNG\r\n"), nil
}

// newGuestAgent returns the agent of a Debian guest with the file /etc/hostname. Its programs print their arguments and
// their input.
func newGuestAgent() *qgatest.Agent {
	agent := qgatest.Start()
	for command, answer := range map[string]string{
		"get-osinfo": `{"id":"debian","pretty-name":"Debian GNU/Linux 13 (trixie)","kernel-release":"6.12.1",` +
			`"machine":"x86_64"}`,
		"fsfreeze-status": `"thawed"`, "fsfreeze-freeze": `2`, "fsfreeze-thaw": `2`, "fstrim": `{}`, "get-time": `1`,
		"file-close": `{}`, "set-user-password": `{}`,
		"network-get-interfaces": `[{"name":"lo","hardware-address":"00:00:00:00:00:00","ip-addresses":[` +
			`{"ip-address":"127.0.0.1","ip-address-type":"ipv4","prefix":8}]},` +
			`{"name":"eth0","hardware-address":"bc:24:11:00:00:01","ip-addresses":[` +
			`{"ip-address":"10.0.0.5","ip-address-type":"ipv4","prefix":24},` +
			`{"ip-address":"fe80::1","ip-address-type":"ipv6","prefix":64}]}]`,
	} {
		agent.Handle("guest-"+command, func(json.RawMessage) (any, error) { return json.RawMessage(answer), nil })
	}
	guest := &guestOS{files: map[string][]byte{"/etc/hostname": []byte("web\n")}}
	for _, command := range []string{"exec", "exec-status", "file-open", "file-seek", "file-read", "file-write"} {
		agent.Handle("guest-"+command, func(args json.RawMessage) (any, error) { return guest.handle(command, args) })
	}
	return agent
}

// guestOS has one open file and one program at a time.
type guestOS struct {
	mu     sync.Mutex
	files  map[string][]byte
	open   string
	offset int
	output []byte
}

func (g *guestOS) handle(command string, raw json.RawMessage) (any, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	var args struct {
		Path   string   `json:"path"`
		Mode   string   `json:"mode"`
		Arg    []string `json:"arg"`
		Offset int      `json:"offset"`
		Count  int      `json:"count"`
		Input  []byte   `json:"input-data"`
		Data   []byte   `json:"buf-b64"`
	}
	err := json.Unmarshal(raw, &args)
	switch command {
	case "exec":
		g.output = fmt.Appendf(nil, "%s %q\n%s", args.Path, args.Arg, args.Input)
		return map[string]int{"pid": 7}, err
	case "exec-status":
		return qga.ExecStatus{Exited: true, Out: g.output}, err
	case "file-open":
		if args.Mode == "w" {
			g.files[args.Path] = []byte{}
		} else if args.Mode == "r" && g.files[args.Path] == nil {
			return nil, fmt.Errorf("failed to open file '%s': No such file or directory", args.Path)
		}
		g.open, g.offset = args.Path, 0
		return 1, err
	case "file-seek":
		g.offset = args.Offset
		return struct{}{}, err
	case "file-read":
		rest := g.files[g.open][min(g.offset, len(g.files[g.open])):]
		g.offset += args.Count
		return map[string]any{"buf-b64": rest[:min(args.Count, len(rest))], "eof": len(rest) <= args.Count}, err
	}
	g.files[g.open] = append(g.files[g.open], args.Data...)
	return map[string]int{"count": len(args.Data)}, err
}

// Stop stops a guest of this node.
func (n *Node) Stop(id model.VMID) {
	n.T.Helper()
	testutil.Must(n.T, n.Run(n.Member.Power.Stop(n.T.Context(), id, api.PowerRequest{})))
}
