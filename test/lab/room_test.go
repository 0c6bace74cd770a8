//go:build room

package labtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// patience is the hang guard of every wait and request. It is not a speed target: it exceeds the two minutes that users
// allow for a recovery, which is the slowest thing that a test waits for.
const patience = 3 * time.Minute

// attempt ends one request of a polling loop whose peer may never respond, such as a guest that lost power after it
// accepted the connection. The loop then sends the next one.
const attempt = 15 * time.Second

// room is the machine room as one test sees it. Its methods end the test when they fail.
type room struct {
	*world
	t       *testing.T
	began   time.Time // since when the cluster has been healthy
	stopped []int     // processes under SIGSTOP
}

// nodes are the nodes of the lab that open creates.
func nodes() []string { return []string{"n1", "n2", "n3"} }

// open gives the test its own lab: a new, healthy cluster of three nodes with the shared storage "nas" and no guests.
func open(t *testing.T) *room {
	t.Helper()
	r := fresh(t, "room", len(nodes()))
	begin := r.began
	r.BuildCluster()
	r.AllWell()
	r.began = time.Now()
	t.Logf("the cluster is ready after %v", time.Since(begin).Round(time.Millisecond))
	return r
}

// fresh gives the test its own lab without a cluster. When the test ends, the lab is removed with everything in it, and
// the test fails if two QEMU processes of one guest ever ran at the same time.
func fresh(t *testing.T, kind string, n int) *room {
	t.Helper()
	overlap(t)
	w, err := raise(t.Context(), unique(kind), n)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.close)
	r := enter(t, w)
	t.Cleanup(func() {
		for _, v := range r.violationsSince(time.Time{}) {
			t.Error("two QEMUs of one guest ran at once:", v)
		}
	})
	r.AgentsAnswer(w.names...)
	return r
}

// enter lets a test speak to a room.
func enter(t *testing.T, w *world) *room {
	r := &room{world: w, t: t, began: time.Now()}
	t.Cleanup(func() {
		if t.Failed() || os.Getenv("SAUH_ROOM_LOGS") != "" {
			r.printLogs()
			unlessExiting(func() { keepLogs(t, w.Dir()) })
		}
	})
	return r
}

// step runs f as a subtest in this lab. A failure ends the test, because the next steps depend on the lab's state.
func (r *room) step(name string, f func()) {
	t := r.t
	defer func() { r.t = t }()
	if !t.Run(name, func(t *testing.T) { r.t = t; f() }) {
		t.FailNow()
	}
}

// BuildCluster creates a cluster of all nodes and its storage.
func (r *room) BuildCluster() {
	r.t.Helper()
	r.AgentsAnswer(r.names...)
	create := "cluster create rt"
	if r.profile != "" {
		create += " --ha-profile " + r.profile
	}
	r.Must("n1", create)
	for _, n := range r.names[1:] {
		r.Must(n, "cluster join "+r.JoinKey("n1"))
	}
	r.Must("n1", "storage add dir nas --path /srv/nas --shared --late-writes no")
	for _, n := range r.names {
		r.Eventually(n+" knows how it can run guests", patience, func() error {
			in, err := r.API(n).NodeInfo(r.ctx(patience), n)
			if err == nil && in.Accel == "" {
				err = errors.New("no acceleration yet: " + in.AccelReason)
			}
			return err
		})
	}
}

// leaseTime is the duration of a lease in the cluster's HA profile.
func (r *room) leaseTime() time.Duration {
	return testutil.Value(lease.Profile(r.profile))(r.t).Lease
}

// JoinKey makes a key on a member.
func (r *room) JoinKey(member string) string {
	r.t.Helper()
	return strings.TrimSpace(r.Must(member, "cluster key").out)
}

// AgentsAnswer waits until the agents of these nodes serve their socket.
func (r *room) AgentsAnswer(names ...string) {
	r.t.Helper()
	for _, n := range names {
		r.Eventually("the agent of "+n+" answers", patience, func() error {
			_, err := r.API(n).Version(r.ctx(patience))
			return err
		})
	}
}

// AllWell waits until every node sees the whole cluster online.
func (r *room) AllWell() {
	r.t.Helper()
	for _, n := range r.names {
		r.Eventually(n+" sees all nodes online", patience, func() error { return r.wellAt(n) })
	}
}

func (r *room) wellAt(node string) error {
	st, err := r.API(node).ClusterStatus(r.ctx(patience))
	if err != nil {
		return err
	}
	if !st.Quorate || st.Leader == "" || len(st.Nodes) != len(r.names) {
		return fmt.Errorf("%s: quorate %v, leader %q, %d nodes", node, st.Quorate, st.Leader, len(st.Nodes))
	}
	for _, n := range st.Nodes {
		if !n.Online || n.Fenced {
			return fmt.Errorf("%s sees %s: online %v, fenced %v", node, n.Name, n.Online, n.Fenced)
		}
	}
	protected, err := r.API(node).HAStatus(r.ctx(patience))
	if err != nil {
		return err
	}
	for _, n := range protected.Nodes {
		if n.Lost != "" { // guests leave such a node
			return fmt.Errorf("%s: %s lost %s", node, n.Node, n.Lost)
		}
	}
	in, err := r.API(node).NodeInfo(r.ctx(patience), node)
	if err != nil {
		return err
	}
	if !in.Guard.Connected || in.Guard.LeaseMS < lease.DefaultParams().FreezeMargin.Milliseconds() || in.Accel == "" {
		return fmt.Errorf("%s: guard %+v, acceleration %q", node, in.Guard, in.Accel)
	}
	return nil
}

// ctx bounds one question.
func (r *room) ctx(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	context.AfterFunc(ctx, cancel)
	return ctx
}

// Node is what the room says of a node.
func (r *room) Node(name string) lab.NodeStatus {
	r.t.Helper()
	st, err := r.world.Status(r.ctx(patience))
	if err != nil {
		r.t.Fatal(err)
	}
	for _, n := range st.Nodes {
		if n.Node == name {
			return n
		}
	}
	r.t.Fatalf("the room has no node %s", name)
	return lab.NodeStatus{}
}

// API speaks to the agent of a node through its local socket, which needs no network. To a node that is off it gives
// a client that reaches nobody.
func (w *world) API(node string) *client.Client {
	w.mu.Lock()
	defer w.mu.Unlock()
	init := w.initOf(node)
	a, ok := w.apis[node]
	if !ok || a.init != init {
		if ok {
			a.Close()
		}
		a = nodeAPI{client.New(client.Options{Socket: fmt.Sprintf("/proc/%d/root/run/sauh/api.sock", init)}), init}
		w.apis[node] = a
	}
	return a.Client
}

// initOf is a node's pid 1 as the host numbers it, 0 of a node that is off.
func (w *world) initOf(node string) int {
	pids, err := sys.Cgroup(filepath.Join(w.Cgroup(node), "init.scope")).Procs()
	if err != nil || len(pids) == 0 {
		return 0
	}
	return slices.Min(pids)
}

// nodeAPI is a client and the node's pid 1 whose file systems its socket is in.
type nodeAPI struct {
	*client.Client
	init int
}

// Cluster is the cluster's status as node sees it.
func (r *room) Cluster(node string) api.ClusterStatus {
	r.t.Helper()
	st, err := r.API(node).ClusterStatus(r.ctx(patience))
	if err != nil {
		r.t.Fatalf("cluster status on %s: %v", node, err)
	}
	return st
}

// Cut unplugs both cables of a node.
func (r *room) Cut(node string) time.Time {
	r.t.Helper()
	return r.CutNetwork(node, lab.AllNetworks)
}

// CutNetwork unplugs the cables of a node in one network.
func (r *room) CutNetwork(node string, n lab.Network) time.Time {
	r.t.Helper()
	since := time.Now() // what follows may be logged before this goes on
	if err := r.Link(r.t.Context(), node, n, false); err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: cables of %s unplugged: %s", clock(), node, n)
	return since
}

// Plug plugs all cables of a node in again.
func (r *room) Plug(node string) time.Time {
	r.t.Helper()
	since := time.Now()
	if err := r.Link(r.t.Context(), node, lab.AllNetworks, true); err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: cables of %s plugged in", clock(), node)
	return since
}

// PowerOff cuts the power of a node and returns when it was cut.
func (r *room) PowerOff(node string) time.Time {
	r.t.Helper()
	res, err := r.Power(r.t.Context(), node, lab.PowerOff)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: power of %s cut", clock(), node)
	return res.CutAt
}

// PowerOn switches a node on and returns when it had booted.
func (r *room) PowerOn(node string) time.Time {
	r.t.Helper()
	if _, err := r.Power(r.t.Context(), node, lab.PowerOn); err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: %s switched on", clock(), node)
	return time.Now()
}

// PID is the main process of a unit of a node, as the host numbers it.
func (r *room) PID(node, unit string) int {
	r.t.Helper()
	pids, err := r.unitPIDs(node, unit)
	if err != nil || len(pids) == 0 {
		r.t.Fatalf("%s of %s does not run: %v", unit, node, err)
	}
	return pids[0]
}

// unitPIDs lists a unit's processes, the oldest first.
func (r *room) unitPIDs(node, unit string) ([]int, error) {
	return sys.Cgroup(filepath.Join(r.Cgroup(node), "system.slice", unit+".service")).Procs()
}

// Names of the units of a node.
const (
	agentUnit = "sauh-agent"
	guardUnit = "sauh-guard"
)

// Signal sends a signal to the main process of a unit.
func (r *room) Signal(node, unit string, sig syscall.Signal) time.Time {
	r.t.Helper()
	pid := r.PID(node, unit)
	if sig == syscall.SIGSTOP {
		r.stopped = append(r.stopped, pid)
	}
	since := time.Now()
	if err := syscall.Kill(pid, sig); err != nil {
		r.t.Fatalf("%s to %s of %s: %v", sig, unit, node, err)
	}
	r.t.Logf("%s: %s to %s of %s (pid %d)", clock(), sig, unit, node, pid)
	return since
}

// reply is what a command of the command line said.
type reply struct {
	line     string
	out, err string
	code     int
	took     time.Duration
}

func (a reply) String() string {
	return fmt.Sprintf("sauh %s: exit status %d after %v\n%s%s", a.line, a.code, a.took.Round(time.Millisecond), a.out, a.err)
}

// Sauh runs a command line in a node. Words are separated by blanks.
func (r *room) Sauh(node, line string) reply {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := r.Exec(ctx, node, append([]string{"sauh"}, strings.Fields(line)...)...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	begin := time.Now()
	err := cmd.Run()
	a := reply{line: line, out: stdout.String(), err: stderr.String(), took: time.Since(begin)}
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		a.code = exit.ExitCode()
	} else if err != nil {
		r.t.Fatalf("%s: sauh %s: %v", node, line, err)
	}
	return a
}

// Must runs a command line that has to succeed.
func (r *room) Must(node, line string) reply {
	r.t.Helper()
	a := r.Sauh(node, line)
	if a.code != 0 {
		r.t.Fatalf("on %s: %s", node, a)
	}
	return a
}

// Refused runs a command line that has to fail with exit status 1 and one
// sentence on standard error that has all of want in it.
func (r *room) Refused(node, line string, want ...string) reply {
	r.t.Helper()
	a := r.Sauh(node, line)
	if a.code != 1 || strings.Count(strings.TrimSpace(a.err), "\n") != 0 || !strings.HasPrefix(a.err, "sauh: ") {
		r.t.Errorf("on %s: want exit status 1 and one sentence, got %s", node, a)
	}
	for _, w := range want {
		if !strings.Contains(a.err, w) {
			r.t.Errorf("on %s: want an error with %q, got %s", node, w, a)
		}
	}
	return a
}

// Shell runs a line of sh in a node; it has to succeed.
func (r *room) Shell(node, line string) string {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	out, err := r.Exec(ctx, node, "sh", "-c", line).CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s: %s: %v\n%s", node, line, err, out)
	}
	return strings.TrimSpace(string(out))
}

// pollPace is how often Eventually and Throughout look.
const pollPace = 50 * time.Millisecond

// longestRest bounds the pause of Eventually after a slow check, when labs overlap. Without a pause, a check that starts
// a program would take a whole core from them.
const longestRest = 500 * time.Millisecond

// Eventually waits until ok returns nil, and returns how long that took. within is a hang guard, usually patience: the
// test ends if ok still fails after that long.
func (r *room) Eventually(what string, within time.Duration, ok func() error) time.Duration {
	r.t.Helper()
	begin := time.Now()
	var rest time.Duration
	check := func() error {
		if *overlapping {
			time.Sleep(rest)
		}
		began := time.Now()
		defer func() { rest = min(2*time.Since(began), longestRest) }()
		return ok()
	}
	if err := testutil.Poll(pollPace, within, check); err != nil {
		r.t.Fatalf("%s: %s: %v", clock(), what, err)
	}
	return time.Since(begin)
}

// Throughout looks for the time d and ends the test when ok does not hold. With a nil ok it is the length of a fault.
func (r *room) Throughout(d time.Duration, what string, ok func() error) {
	r.t.Helper()
	end := time.After(d)
	tick := time.NewTicker(pollPace)
	defer tick.Stop()
	for {
		select {
		case <-end:
			return
		case <-tick.C:
		}
		if ok == nil {
			continue
		}
		if err := ok(); err != nil {
			r.t.Fatalf("%s: %s: %v", clock(), what, err)
		}
	}
}

func clock() string { return time.Now().Format("15:04:05.000") }

// tailLines is how much of each log a failure prints.
const tailLines = 40

// printLogs prints the ends of the logs of the room, of every unit and of the guests' serial ports.
func (r *room) printLogs() {
	files := []string{filepath.Join(r.Dir(), "room.log")}
	for _, n := range r.names {
		for _, unit := range []string{initUnit, guardUnit, agentUnit} {
			files = append(files, filepath.Join(r.Log(n), unit+".log"))
		}
		serial, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/run/sauh/qemu/*.log", r.initOf(n)))
		files = append(files, serial...)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			continue
		}
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		// While a peer is off, etcd's warnings would push everything else out.
		lines = slices.DeleteFunc(lines, func(l string) bool { return strings.Contains(l, " level=WARN ") && strings.Contains(l, " from=etcd") })
		lines = lines[max(0, len(lines)-tailLines):]
		r.t.Logf("%s:\n%s", strings.TrimPrefix(f, r.Dir()+"/"), strings.Join(lines, "\n"))
	}
	r.t.Log(r.sampler.summary())
}

// figures are the durations that the running test recorded, by name. Measurements run one test at a time.
var (
	figuresMu sync.Mutex // for tests that overlap
	figures   = map[string]time.Duration{}
)

// Record logs a duration and keeps the longest one of that name. No functional test fails because of it; the limits are
// in TestMeasureSpeedTargets.
func (r *room) Record(name string, took time.Duration) {
	r.t.Helper()
	r.t.Logf("%s: %v", name, took.Round(time.Millisecond))
	figuresMu.Lock()
	defer figuresMu.Unlock()
	figures[name] = max(figures[name], took)
}
