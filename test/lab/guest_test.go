//go:build lab

package labtest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	labguest "sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/lab/probe/probetest"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// guest is a test's handle on a probe guest, the small Linux guest that the lab builds for tests. Its methods fail the
// test on errors.
type guest struct {
	r  *testLab
	id model.VMID
	ip string
	// params are extra creation parameters.
	params map[string]string
	// storage holds the guest's disk; "" means nas.
	storage string
	// diskOptions are the disk's options, each followed by a comma.
	diskOptions string
	// mirrorLedger makes the guest write its verification records to virtio1 as well as virtio0.
	mirrorLedger bool
}

// Guest returns a handle on a guest, which need not exist. IDs are 100 to 199 and form the last byte of the address.
func (r *testLab) Guest(id model.VMID) *guest {
	return &guest{r: r, id: id, ip: fmt.Sprintf("10.10.1.%d", id)}
}

// On ensures that the guest exists, runs on node without HA, and responds.
func (g *guest) On(node string) *guest {
	g.r.t.Helper()
	row, err := g.Find()
	switch {
	case errors.Is(err, model.ErrNotFound):
		g.create(node)
		row, err = g.Find()
	case err == nil && row.HA != "":
		err = g.r.API("n1").HARemove(g.r.ctx(waitTimeout), g.id.SID(), false)
	}
	if err != nil {
		g.r.t.Fatalf("guest %d: %v", g.id, err)
	}
	// After a fault, HA's own start may win the race, and a booting node does not respond at once.
	g.r.Eventually(fmt.Sprintf("guest %d runs somewhere", g.id), waitTimeout, func() (err error) {
		if row, err = g.Find(); err != nil || row.Status == "running" {
			return err
		}
		if row.Status == "stopped" {
			_, _ = g.r.API(row.Node).StartGuest(g.r.ctx(waitTimeout), row.Node, g.id)
		}
		return fmt.Errorf("it is %s on %s", row.Status, row.Node)
	})
	if row.Node != node {
		g.Migrate(row.Node, node, true)
	}
	g.r.Eventually(fmt.Sprintf("guest %d is not HA-managed", g.id), waitTimeout, func() error {
		if g.registeredWithGuard(node) {
			return errors.New("the guard covers its cgroup")
		}
		return nil
	})
	g.MustRespond(waitTimeout)
	return g
}

// WithHA adds the guest to HA and waits until it is recoverable.
func (g *guest) WithHA() *guest {
	g.r.t.Helper()
	if err := g.r.API("n1").HAAdd(g.r.ctx(waitTimeout), api.HAResource{SID: g.id.SID(), State: "started"}); err != nil {
		g.r.t.Fatalf("add guest %d to HA: %v", g.id, err)
	}
	return g.AwaitHA()
}

// AwaitHA waits until HA has started the guest and registered it with the guard (the node's self-fencing daemon).
func (g *guest) AwaitHA() *guest {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d is HA-managed", g.id), waitTimeout, func() error {
		st, err := g.HA()
		if err == nil && (st.Status != "started" || st.Reason != "" || !g.registeredWithGuard(st.Node)) {
			err = fmt.Errorf("%+v, under the guard: %v", st, g.registeredWithGuard(st.Node))
		}
		return err
	})
	return g
}

// registeredWithGuard reports whether the guard on node has marked the guest's cgroup as one to freeze when the lease
// expires.
func (g *guest) registeredWithGuard(node string) bool {
	_, ok, err := g.cgroup(node).Mark("sauh.guard")
	return err == nil && ok
}

func (g *guest) cgroup(node string) sys.Cgroup {
	return sys.Cgroup(filepath.Join(g.r.sampler.guests(node), g.id.String()))
}

// HA returns the guest's HA status.
func (g *guest) HA() (api.HAResource, error) {
	st, err := g.r.API("n1").HAStatus(g.r.ctx(waitTimeout))
	if err != nil {
		return api.HAResource{}, err
	}
	for _, s := range st.Services {
		if s.SID == g.id.SID() {
			return s, nil
		}
	}
	return api.HAResource{}, model.Errorf(model.ErrNotFound, "%s is not an HA resource", g.id.SID())
}

// Find returns the guest's list entry from the first node that responds.
func (g *guest) Find() (row model.Guest, err error) {
	for _, n := range g.r.names {
		if row, err = g.FindAt(n); err == nil || errors.Is(err, model.ErrNotFound) {
			return row, err
		}
	}
	return row, err
}

// FindAt returns the guest's list entry from one node.
func (g *guest) FindAt(node string) (model.Guest, error) {
	return g.r.API(node).Guest(g.r.ctx(waitTimeout), g.id)
}

// MustBe waits until the guest is in that state on that node.
func (g *guest) MustBe(status, node string, within time.Duration) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d is %s on %s", g.id, status, node), within, func() error {
		row, err := g.Find()
		if err == nil && (row.Status != status || row.Node != node) {
			err = fmt.Errorf("it is %s on %s", row.Status, row.Node)
		}
		return err
	})
}

// create creates and starts the guest.
func (g *guest) create(node string) {
	g.r.t.Helper()
	file := g.disk(image.Config{Quiet: true, MirrorLedger: g.mirrorLedger})
	options := g.diskOptions
	if !strings.Contains(options, "format=") { // tests read the verification records from the file
		options += "format=raw,"
	}
	params := map[string]string{
		"name": g.name(), "memory": "256",
		"virtio0": cmp.Or(g.storage, "nas") + ":0," + options + "import-from=" + file, "net0": "virtio,bridge=vmbr0",
		"serial0": "socket", "vga": "serial0",
	}
	maps.Copy(params, g.params)
	g.task(func(ctx context.Context, c *client.Client) (string, error) {
		return c.CreateGuest(ctx, node, api.CreateGuestRequest{VMID: g.id, Start: true, Params: params})
	})
	if err := os.Remove(filepath.Join(g.r.NAS(), filepath.Base(file))); err != nil {
		g.r.t.Fatal(err)
	}
}

func (g *guest) name() string { return "probe" + g.id.String() }

// disk copies the probe image to the NAS, sets the guest's address and name in it, and returns its path on the nodes.
func (g *guest) disk(c image.Config) string {
	g.r.t.Helper()
	src, err := probeImage()
	if err != nil {
		g.r.t.Fatal(err)
	}
	name := g.name() + ".raw"
	file := filepath.Join(g.r.NAS(), name)
	if err := image.Copy(file, src); err != nil {
		g.r.t.Fatal(err)
	}
	c.IP, c.Gateway, c.Hostname = netip.MustParsePrefix(g.ip+"/24"), netip.MustParseAddr(lab.SupervisorAddress),
		g.name()
	if err := image.Personalize(file, c); err != nil {
		g.r.t.Fatal(err)
	}
	return "/srv/nas/" + name
}

// task starts a task through n1 and waits for it to succeed.
func (g *guest) task(start func(context.Context, *client.Client) (string, error)) {
	g.r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	c := g.r.API("n1")
	upid, err := start(ctx, c)
	if err == nil {
		err = c.WaitTask(ctx, upid, nil, nil)
	}
	if err != nil {
		g.r.t.Fatalf("guest %d: %v", g.id, err)
	}
}

// QEMU returns the guest's process. There must be exactly one.
func (g *guest) QEMU() process {
	g.r.t.Helper()
	g.r.sampler.catchUp()
	ps := g.r.sampler.alive(g.id)
	if len(ps) != 1 {
		g.r.t.Fatalf("guest %d has %d processes: %v", g.id, len(ps), ps)
	}
	return ps[0]
}

// monitor connects to the spare QMP socket of the guest's QEMU on a node. The caller closes the connection.
func (g *guest) monitor(ctx context.Context, node string) (*qmp.Conn, error) {
	run := fmt.Sprintf("/proc/%d/root/run/sauh/qemu", g.r.initOf(node))
	return qmp.Dial(ctx, qemu.Spec{VMID: g.id, RunDir: run}.SpareSocket())
}

// Processes returns the guest's processes that were alive since the given time.
func (g *guest) Processes(since time.Time) []process { return g.r.sampler.processes(g.id, since) }

// Stats makes one attempt to fetch the guest's statistics.
func (g *guest) Stats() (labguest.Stats, error) {
	var st labguest.Stats
	err := g.get("/stats", &st)
	return st, err
}

// Dirty makes the guest write that much memory each second.
func (g *guest) Dirty(mibPerSecond int) {
	g.r.t.Helper()
	g.DirtyOver(48, mibPerSecond)
}

// DirtyOver is like Dirty, but also sets the size of the working set.
func (g *guest) DirtyOver(mib, mibPerSecond int) {
	g.r.t.Helper()
	// a guest that is already dirtying memory responds slowly
	g.r.Eventually(fmt.Sprintf("guest %s accepts the dirty rate", g.id), waitTimeout, func() error {
		var st labguest.Stats
		return g.get(fmt.Sprintf("/dirty?mib_per_s=%d&mib=%d", mibPerSecond, mib), &st)
	})
}

func (g *guest) get(path string, into any) error {
	return g.fetch(path, func(body io.Reader) error { return json.NewDecoder(body).Decode(into) })
}

// connectTimeout bounds one connection attempt. A polling loop that retries then notices a guest sooner than TCP's
// backoff would.
const connectTimeout = 2 * time.Second

// connect opens a connection to a port of the guest.
func (g *guest) connect(port int, timeout time.Duration) (net.Conn, error) {
	return g.r.dial(g.r.ctx(timeout), "tcp", fmt.Sprintf("%s:%d", g.ip, port))
}

// fetch makes one attempt at a request to the guest. Call it from a polling loop.
func (g *guest) fetch(path string, read func(body io.Reader) error) error {
	req, err := http.NewRequestWithContext(g.r.ctx(attemptTimeout), http.MethodGet,
		fmt.Sprintf("http://%s%s", g.ip, path), nil)
	if err != nil {
		return err
	}
	tr := &http.Transport{DisableKeepAlives: true, DialContext: func(
		context.Context, string, string,
	) (net.Conn, error) {
		return g.connect(labguest.HTTPPort, connectTimeout)
	}}
	resp, err := (&http.Client{Transport: tr}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return read(resp.Body)
}

// dial connects from the lab's own network.
func (w *labEnv) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	err = w.inNetwork(func() (err error) {
		var d net.Dialer
		conn, err = d.DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// inNetwork runs f on a thread in the lab's network namespace, so that f's sockets belong to it.
func (w *labEnv) inNetwork(f func() error) error {
	return sys.InNamespaces([]*os.File{w.netns}, f)
}

// MustRespond waits until the guest responds, and returns its statistics.
func (g *guest) MustRespond(within time.Duration) (st labguest.Stats) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d answers", g.id), within, func() (err error) {
		st, err = g.Stats()
		return err
	})
	g.r.t.Logf("%s: guest %d responds, %d ms after its boot", clock(), g.id, st.UptimeMS)
	return st
}

// writeVerifier is a client that appends numbered records to a log on the guest's disk (the ledger), and remembers
// which were acknowledged, so that lost writes can be detected.
type writeVerifier struct {
	g       *guest
	out     history
	running *probetest.Running[probe.LedgerSummary]
}

// history is the output of a writeVerifier's probe.
type history struct {
	mu   sync.Mutex
	text bytes.Buffer
	acks int
}

// Write takes one line.
func (h *history) Write(line []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if bytes.Contains(line, []byte(`"kind":"ack"`)) {
		h.acks++
	}
	return h.text.Write(line)
}

// Acknowledged is how many records the guest has acknowledged so far.
func (l *writeVerifier) Acknowledged() int {
	l.out.mu.Lock()
	defer l.out.mu.Unlock()
	return l.out.acks
}

// MustProgress waits until the guest acknowledges more records.
func (l *writeVerifier) MustProgress(within time.Duration) {
	l.g.r.t.Helper()
	before := l.Acknowledged()
	l.g.r.Eventually(fmt.Sprintf("guest %d acknowledges records", l.g.id), within, func() error {
		if l.Acknowledged() == before {
			return fmt.Errorf("none; the probe's last disconnect: %s", l.lastDisconnect())
		}
		return nil
	})
}

// lastDisconnect distinguishes an unreachable guest ("connect to ledger") from a hung disk ("wait for ledger").
func (l *writeVerifier) lastDisconnect() string {
	l.out.mu.Lock()
	defer l.out.mu.Unlock()
	i := bytes.LastIndex(l.out.text.Bytes(), []byte(`{"kind":"`+probe.KindDisconnect))
	if i < 0 {
		return "none"
	}
	line, _, _ := bytes.Cut(l.out.text.Bytes()[i:], []byte("\n"))
	return string(line)
}

// ledgerInterval keeps the ledger short enough to be read back quickly.
const ledgerInterval = 20 * time.Millisecond

// StartWriteVerifier starts writing records and returns after the first acknowledgement.
func (g *guest) StartWriteVerifier() *writeVerifier {
	g.r.t.Helper()
	l := &writeVerifier{g: g}
	p := probe.NewLedger(probe.LedgerConfig{Target: g.ip, Interval: ledgerInterval}, &l.out)
	l.running = startIn(g.r, p.Run)
	l.MustProgress(waitTimeout)
	return l
}

// startIn runs a measuring client (see package probe) in the lab's network until it is stopped or the test ends.
func startIn[S any](r *testLab, run func(context.Context) (S, error)) *probetest.Running[S] {
	running := probetest.Start(r.t.Context(), func(ctx context.Context) (sum S, err error) {
		err = r.inNetwork(func() (err error) {
			sum, err = run(ctx)
			return err
		})
		return sum, err
	})
	r.t.Cleanup(func() { _, _ = running.Stop() })
	return running
}

// MustBeIntact stops writing and checks that every acknowledged record is unchanged on the guest's disk, and that there
// was no other writer.
func (l *writeVerifier) MustBeIntact() probe.LedgerSummary {
	t := l.g.r.t
	t.Helper()
	sum, err := l.running.Stop()
	if err != nil {
		t.Fatal(err)
	}
	v := l.verify()
	t.Logf("ledger of guest %d: %d acknowledged, %d lost, %d wrong, longest stall %.0f ms",
		l.g.id, v.Acknowledged, v.Lost, v.Wrong, sum.LongestMS)
	return sum
}

// longestStall is the longest time between two acknowledgements.
func longestStall(sum probe.LedgerSummary) time.Duration {
	return time.Duration(sum.LongestMS * float64(time.Millisecond))
}

// verify reads the records back and checks them. The writer must have stopped.
func (l *writeVerifier) verify() probe.Verdict {
	t := l.g.r.t
	t.Helper()
	var h probe.History
	if err := h.ReadHistory(bytes.NewReader(l.out.text.Bytes())); err != nil {
		t.Fatal(err)
	}
	var v probe.Verdict
	l.g.r.Eventually("the ledger can be read", waitTimeout, func() error {
		return l.g.r.inNetwork(func() (err error) {
			v, err = probe.Verify(l.g.r.ctx(waitTimeout), l.g.ip, h)
			return err
		})
	})
	if !v.OK() || v.Acknowledged == 0 {
		t.Errorf("ledger of guest %d: %+v", l.g.id, v)
	}
	return v
}

// Echo starts probing the guest every 10 ms.
func (g *guest) Echo() *probe.Echo {
	e := probe.NewEcho(probe.EchoConfig{Target: g.ip}, nil)
	startIn(g.r, e.Run)
	return e
}

// longestGap returns the longest time without an echo reply since the given time.
func longestGap(e *probe.Echo, since time.Time) time.Duration {
	return probe.Gaps(e.Series(), probe.Now()-time.Since(since), probe.Now()).Longest
}
