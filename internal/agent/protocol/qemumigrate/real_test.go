package qemumigrate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/tunnel"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp"
)

// realQEMU is a qemu-system-x86_64 of this test.
type realQEMU struct {
	cmd  *exec.Cmd
	conn *qmp.Conn
	gone chan struct{}
	keys string
	// socket is the path of its monitor.
	socket string
	relays context.Context //nolint:containedctx // ends with the test
}

func (q *realQEMU) QMP() *qmp.Conn { return q.conn }

func (q *realQEMU) PutKeys(_ context.Context, text string) (string, error) {
	return q.keys, errors.Join(os.MkdirAll(q.keys, 0o700),
		os.WriteFile(filepath.Join(q.keys, "keys.psk"), []byte(text), 0o600))
}

func (q *realQEMU) DropKeys(context.Context) error { return os.RemoveAll(q.keys) }

func (q *realQEMU) RefreshImages(context.Context) error { return nil }

// stream gives QEMU a socket and returns its other end.
func (q *realQEMU) stream(ctx context.Context, name string) (net.Conn, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	theirs, ours := os.NewFile(uintptr(ends[0]), name), os.NewFile(uintptr(ends[1]), name)
	defer theirs.Close()
	defer ours.Close()
	if err := q.conn.ExecuteWith(ctx, theirs, "getfd", map[string]string{"fdname": name}, nil); err != nil {
		return nil, err
	}
	return net.FileConn(ours)
}

func (q *realQEMU) Connect(ctx context.Context, name, key string, addresses []string) error {
	local, err := q.stream(ctx, name)
	if err == nil {
		go func() { _ = tunnel.Connect(context.Background(), local, []byte(key), addresses) }()
	}
	return err
}

func (q *realQEMU) Accept(ctx context.Context, name, key string, hosts []string) ([]string, error) {
	local, err := q.stream(ctx, name)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", hosts[0]+":0")
	if err != nil {
		return nil, err
	}
	go func() { _ = tunnel.Accept(context.Background(), local, []byte(key), []net.Listener{l}) }()
	return []string{l.Addr().String()}, nil
}

func (q *realQEMU) SendThroughRelay(_ context.Context, key, address string, s migrate.Stream) (string, int, error) {
	var remotes []net.Conn
	for range s.Channels + 1 {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return "", 0, err
		}
		remotes = append(remotes, conn)
	}
	socket := q.socket + ".out"
	l, err := net.Listen("unix", socket)
	if err == nil {
		go func() { _ = tunnel.Send(q.relays, l, []byte(key), remotes) }()
	}
	return socket, os.Getpid(), err
}

func (q *realQEMU) ReceiveThroughRelay(_ context.Context, key, host string, s migrate.Stream) (string, string, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return "", "", err
	}
	socket := q.socket + ".in"
	go func() {
		_ = tunnel.Receive(q.relays, l, []byte(key), s.Channels+1,
			func() (net.Conn, error) { return net.Dial("unix", socket) })
	}()
	_, port, err := net.SplitHostPort(l.Addr().String())
	return socket, port, err
}

func (q *realQEMU) WithUserfaultfd(f func() error) error { return f() }

func (q *realQEMU) Disconnect(context.Context) {}

func (q *realQEMU) Destroy(context.Context) error {
	_ = q.cmd.Process.Kill() // it may be gone already
	<-q.gone
	return q.conn.Close()
}

// realFixture runs real QEMU processes. One directory has their shared image, sockets and RAM.
type realFixture struct {
	t   testing.TB
	dir string

	mu        sync.Mutex
	procs     map[string]*realQEMU
	lines     []string
	ownImages bool // each node has its own image
	// memory is a file that is loaded into the guest's memory. With "", the memory is almost empty.
	memory string
}

func newRealFixture(t testing.TB) *realFixture {
	t.Helper()
	testutil.NeedQEMU(t)
	for _, program := range []string{"qemu-img"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s", program)
		}
	}
	r := &realFixture{t: t, dir: t.TempDir(), procs: map[string]*realQEMU{}}
	out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2", r.image(),
		"64M").CombinedOutput()
	if err != nil {
		t.Fatalf("qemu-img: %v: %s", err, out)
	}
	t.Cleanup(r.destroy)
	return r
}

// destroy kills all QEMU processes. It is idempotent.
func (r *realFixture) destroy() {
	for _, q := range r.procs {
		_ = q.Destroy(context.Background())
	}
}

func (r *realFixture) image() string { return filepath.Join(r.dir, "disk.qcow2") }

// drive is the guest's disk on a node.
func (r *realFixture) drive(name string) []string {
	if !r.ownImages {
		return []string{"-drive", "file=" + r.image() + ",format=qcow2,if=virtio"}
	}
	return []string{
		"-blockdev", "driver=qcow2,node-name=drive-virtio0,file.driver=file,file.filename=" + r.imageOf(name),
		"-device", "virtio-blk-pci,drive=drive-virtio0,id=virtio0",
	}
}

func (r *realFixture) start(ctx context.Context, name string, args ...string) (*realQEMU, error) {
	socket := filepath.Join(r.dir, fmt.Sprintf("%s-%d.qmp", name, len(r.procs)))
	args = append([]string{
		"-machine", "pc", "-accel", "tcg", "-m", "64", "-nodefaults", "-display", "none",
		"-qmp", "unix:" + socket + ",server=on,wait=off",
	}, append(r.drive(name), args...)...)
	if r.memory != "" {
		args = append(args, "-device", "loader,force-raw=on,addr=0x1000000,file="+r.memory)
	}
	cmd := exec.Command("qemu-system-x86_64", args...)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	q := &realQEMU{cmd: cmd, gone: make(chan struct{}), keys: socket + ".keys", socket: socket, relays: r.t.Context()}
	go func() {
		_ = cmd.Wait() // killed or quit, both are expected
		close(q.gone)
	}()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var err error
	for q.conn == nil && ctx.Err() == nil {
		q.conn, err = qmp.Dial(ctx, socket)
		wait.Sleep(ctx, 10*time.Millisecond)
	}
	if q.conn == nil {
		_ = cmd.Process.Kill()
		<-q.gone
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.procs[name] = q
	return q, nil
}

// locked reports whether some process holds the image for writing.
func (r *realFixture) locked() bool {
	return exec.Command("qemu-img", "info", "-q", r.image()).Run() != nil
}

// log is what was logged until now.
func (r *realFixture) log() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.lines, "\n")
}

func (r *realFixture) deps(c *mem.Cluster, name string) Deps {
	return Deps{
		Node: name, Store: c.Open(name), States: &memStates{}, Claims: &Claims{}, Config: migrate.Defaults(),
		CheckMultipath: network.CheckMultipath,
		Log: func(_ model.VMID, line string) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.lines = append(r.lines, name+": "+line)
		},
		Find: func(context.Context, model.VMID) (QEMU, error) {
			r.mu.Lock()
			defer r.mu.Unlock()
			q := r.procs[name]
			if q == nil {
				return nil, model.ErrNotFound
			}
			select {
			case <-q.gone:
				return nil, model.ErrNotFound
			default:
				return q, nil
			}
		},
	}
}

func seed(t testing.TB, c *mem.Cluster) {
	t.Helper()
	s := c.Open("seed")
	for key, v := range map[string]any{
		model.LivePrefix + nodeA: model.Live{Epoch: 1}, model.LivePrefix + nodeB: model.Live{Epoch: 1},
		model.GuestConfigKey(nodeA, guest): "name: probe\n",
	} {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Txn(t.Context(), store.Txn{
			If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, b)},
		}); err != nil {
			t.Fatal(err)
		}
	}
}

// directPeer is a Peer without a network.
type directPeer struct{ *Target }

func status(t testing.TB, q *realQEMU) string {
	t.Helper()
	s, err := monitor{q.conn}.status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// pair starts a running source and the Target of the other node.
func (r *realFixture) pair(t testing.TB) (*realQEMU, SourceDeps) {
	t.Helper()
	c := mem.New()
	seed(t, c)
	a, err := r.start(t.Context(), nodeA)
	if err != nil {
		t.Fatal(err)
	}
	in := NewTarget(TargetDeps{
		Deps: r.deps(c, nodeB), Listen: []string{"127.0.0.1"},
		Allocate: func(_ context.Context, _ model.VMID, disks []Disk, _ map[string][]byte) (map[string]string, error) {
			return map[string]string{disks[0].Volume: "local:100/b.qcow2"}, nil
		},
		Start: func(ctx context.Context, _ StartRequest) (QEMU, error) {
			return r.start(ctx, nodeB, "-S", "-incoming", "defer")
		},
	})
	t.Cleanup(in.Close)
	return a, SourceDeps{Deps: r.deps(c, nodeA), Peer: directPeer{in}, Stopping: t.Context()}
}

func TestRealQEMUMigratesWithItsImageLock(t *testing.T) {
	r := newRealFixture(t)
	a, d := r.pair(t)
	if !r.locked() {
		t.Fatal("the running source holds no image lock")
	}
	if err := Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}); err != nil {
		t.Fatalf("%v\n%s", err, r.log())
	}
	<-a.gone
	testutil.Eventually(t, "the target runs", func() bool { return status(t, r.procs[nodeB]) == "running" })
	if !r.locked() {
		t.Error("the target holds no image lock")
	}
	var vmdesc bool
	err := r.procs[nodeB].conn.Execute(t.Context(), "qom-get",
		map[string]string{"path": "/machine", "property": "suppress-vmdesc"}, &vmdesc)
	if err != nil || !vmdesc {
		t.Errorf("suppress-vmdesc is %v, %v", vmdesc, err)
	}
	t.Log(r.log())
}

func TestRealQEMUCanChangeDisksAfterMigratingAPausedGuest(t *testing.T) {
	r := newRealFixture(t)
	a, d := r.pair(t)
	snapshot := map[string]string{"device": "virtio0", "name": "one"}
	for _, err := range []error{
		a.conn.Execute(t.Context(), "blockdev-snapshot-internal-sync", snapshot, nil),
		a.conn.Execute(t.Context(), "stop", nil, nil),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}); err != nil {
		t.Fatalf("%v\n%s", err, r.log())
	}
	<-a.gone
	b := r.procs[nodeB]
	testutil.Eventually(t, "the target locks the image", r.locked)
	if err := b.conn.Execute(t.Context(), "blockdev-snapshot-delete-internal-sync", snapshot, nil); err != nil {
		t.Fatal(err)
	}
	if s := status(t, b); s != "paused" {
		t.Errorf("the guest is %s", s)
	}
}

// The installed QEMU must accept every combination of stream settings.
func TestRealQEMUAcceptsEveryStream(t *testing.T) {
	for name, s := range map[string]migrate.Stream{
		"unencrypted":            {},
		"two encrypted channels": {Secure: true, Channels: 2},
		"encrypted zstd":         {Secure: true, Channels: 1, Compression: "zstd"},
		"multipath":              {Secure: true, Channels: 2, MPTCP: true},
		"relay":                  {Secure: true, Relay: true},
		"relay with zstd":        {Secure: true, Relay: true, Channels: 2, Compression: "zstd"},
		"encrypted post-copy":    {Secure: true, Postcopy: true},
	} {
		t.Run(name, func(t *testing.T) {
			if s.Postcopy && !testutil.Privileged() {
				t.Skip("needs privileges to use userfaultfd")
			}
			r := newRealFixture(t)
			_, d := r.pair(t)
			d.Config.Stream = s
			var rounds []model.MigrationRound
			d.Progress = func(_ model.Progress, now []model.MigrationRound) { rounds = now }
			if err := Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}); err != nil {
				t.Fatalf("%v\n%s", err, r.log())
			}
			testutil.Eventually(t, "the target runs", func() bool { return status(t, r.procs[nodeB]) == "running" })
			if len(rounds) == 0 || rounds[0].Pages == 0 || rounds[0].Bytes == 0 {
				t.Errorf("rounds: %+v", rounds)
			}
			want := s.MPTCP && network.CheckMultipath() != nil
			if got := strings.Contains(r.log(), "uses one network"); got != want {
				t.Errorf("fallback to one network: %t, want %t\n%s", got, want, r.log())
			}
		})
	}
}

func TestRealQEMUReportsWhyItCannotListen(t *testing.T) {
	r := newRealFixture(t)
	b := testutil.Value(r.start(t.Context(), nodeB, "-incoming", "defer"))(t)
	taken := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer taken.Close()
	host, port, _ := net.SplitHostPort(taken.Addr().String())
	err := monitor{b.conn}.incoming(t.Context(), address(b.conn.Version(), host, port, false))
	if err == nil || !strings.Contains(err.Error(), "Address already in use") {
		t.Errorf("error %v, want one about the address in use", err)
	}
}

func TestRealQEMUKeepsRunningOnSourceAfterCancel(t *testing.T) {
	r := newRealFixture(t)
	a, d := r.pair(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	d.Config.Bandwidth = 100_000 // the guest's 64 MiB, nearly all zero, are some 700 kB to send
	d.Progress = func(p model.Progress, _ []model.MigrationRound) {
		if p.TransferredBytes > 0 {
			cancel()
		}
	}
	err := Source(ctx, d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"})
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v\n%s", err, r.log())
	}
	if s := status(t, a); s != "running" {
		t.Errorf("the source is %s", s)
	}
	<-r.procs[nodeB].gone
	if _, err := d.Store.Get(t.Context(), intentKey(guest), store.Local); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("the intent: %v", err)
	}
	t.Log(r.log())
}
