//go:build lab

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

// waitTimeout bounds every wait and request. It only ends a hang and is not a speed target: it exceeds the two minutes
// that users allow for a recovery, which is the slowest thing that a test waits for.
const waitTimeout = 3 * time.Minute

// attemptTimeout bounds one request of a polling loop whose peer may never respond, such as a guest that lost power
// after it accepted the connection. The loop then sends the next one.
const attemptTimeout = 15 * time.Second

// testLab is a test's handle on a lab, a cluster in namespaces on this machine. Its methods fail the test on errors.
type testLab struct {
	*labEnv
	t       *testing.T
	began   time.Time // since when the cluster has been healthy
	stopped []int     // processes under SIGSTOP
}

// nodes are the nodes of the lab that open creates.
func nodes() []string { return []string{"n1", "n2", "n3"} }

// open gives the test its own lab: a new, healthy cluster of three nodes with the shared storage "nas" and no guests.
func open(t *testing.T) *testLab {
	t.Helper()
	r := fresh(t, "room", len(nodes()))
	begin := r.began
	r.BuildCluster()
	r.AwaitHealthy()
	r.began = time.Now()
	t.Logf("the cluster is ready after %v", time.Since(begin).Round(time.Millisecond))
	return r
}

// fresh gives the test its own lab, whose nodes have not formed a cluster. When the test ends, the lab is removed with
// everything in it, and the test fails if two QEMU processes of one guest ever ran at the same time.
func fresh(t *testing.T, kind string, n int) *testLab {
	t.Helper()
	overlap(t)
	w, err := startLab(t.Context(), unique(kind), n)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.close)
	r := newTestLab(t, w)
	t.Cleanup(func() {
		for _, v := range r.violationsSince(time.Time{}) {
			t.Error("two QEMUs of one guest ran at once:", v)
		}
	})
	r.AwaitAgents(w.names...)
	return r
}

// newTestLab binds a lab to a test, and saves the lab's logs if the test fails.
func newTestLab(t *testing.T, w *labEnv) *testLab {
	r := &testLab{labEnv: w, t: t, began: time.Now()}
	t.Cleanup(func() {
		if t.Failed() || os.Getenv("SAUH_ROOM_LOGS") != "" {
			r.printLogs()
			unlessExiting(func() { keepLogs(t, w.Dir()) })
		}
	})
	return r
}

// step runs f as a subtest in this lab. A failure ends the test, because the next steps depend on the lab's state.
func (r *testLab) step(name string, f func()) {
	t := r.t
	defer func() { r.t = t }()
	if !t.Run(name, func(t *testing.T) { r.t = t; f() }) {
		t.FailNow()
	}
}

// BuildCluster creates a cluster of all nodes and its storage.
func (r *testLab) BuildCluster() {
	r.t.Helper()
	r.AwaitAgents(r.names...)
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
		r.Eventually(n+" has detected its accelerator", waitTimeout, func() error {
			in, err := r.API(n).NodeInfo(r.ctx(waitTimeout), n)
			if err == nil && in.Accel == "" {
				err = errors.New("no acceleration yet: " + in.AccelReason)
			}
			return err
		})
	}
}

// leaseTime is the duration of a node's HA lease in the cluster's HA profile.
func (r *testLab) leaseTime() time.Duration {
	return testutil.Value(lease.Profile(r.profile))(r.t).Lease
}

// JoinKey creates a join key on a member.
func (r *testLab) JoinKey(member string) string {
	r.t.Helper()
	return strings.TrimSpace(r.Must(member, "cluster key").out)
}

// AwaitAgents waits until the agents (Sauh's per-node daemons) of these nodes serve their socket.
func (r *testLab) AwaitAgents(names ...string) {
	r.t.Helper()
	for _, n := range names {
		r.Eventually("the agent of "+n+" answers", waitTimeout, func() error {
			_, err := r.API(n).Version(r.ctx(waitTimeout))
			return err
		})
	}
}

// AwaitHealthy waits until every node sees the whole cluster online.
func (r *testLab) AwaitHealthy() {
	r.t.Helper()
	for _, n := range r.names {
		r.Eventually(n+" sees all nodes online", waitTimeout, func() error { return r.checkHealthAt(n) })
	}
}

func (r *testLab) checkHealthAt(node string) error {
	st, err := r.API(node).ClusterStatus(r.ctx(waitTimeout))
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
	haStatus, err := r.API(node).HAStatus(r.ctx(waitTimeout))
	if err != nil {
		return err
	}
	for _, n := range haStatus.Nodes {
		if n.Lost != "" { // HA moves guests off such a node
			return fmt.Errorf("%s: %s lost %s", node, n.Node, n.Lost)
		}
	}
	in, err := r.API(node).NodeInfo(r.ctx(waitTimeout), node)
	if err != nil {
		return err
	}
	if !in.Guard.Connected || in.Guard.LeaseMS < lease.DefaultParams().FreezeMargin.Milliseconds() || in.Accel == "" {
		return fmt.Errorf("%s: guard %+v, acceleration %q", node, in.Guard, in.Accel)
	}
	return nil
}

// ctx returns a context for one request.
func (r *testLab) ctx(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	context.AfterFunc(ctx, cancel)
	return ctx
}

// Node returns the lab's status of a node.
func (r *testLab) Node(name string) lab.NodeStatus {
	r.t.Helper()
	st, err := r.labEnv.Status(r.ctx(waitTimeout))
	if err != nil {
		r.t.Fatal(err)
	}
	for _, n := range st.Nodes {
		if n.Node == name {
			return n
		}
	}
	r.t.Fatalf("the lab has no node %s", name)
	return lab.NodeStatus{}
}

// API returns a client for the local socket of a node's agent, which needs no network. Its requests fail if the node is
// off.
func (w *labEnv) API(node string) *client.Client {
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

// initOf returns the host PID of a node's init, or 0 if the node is off.
func (w *labEnv) initOf(node string) int {
	pids, err := sys.Cgroup(filepath.Join(w.Cgroup(node), "init.scope")).Procs()
	if err != nil || len(pids) == 0 {
		return 0
	}
	return slices.Min(pids)
}

// nodeAPI is a client, and the PID of the init through whose root it reaches the socket.
type nodeAPI struct {
	*client.Client
	init int
}

// Cluster is the cluster's status as node sees it.
func (r *testLab) Cluster(node string) api.ClusterStatus {
	r.t.Helper()
	st, err := r.API(node).ClusterStatus(r.ctx(waitTimeout))
	if err != nil {
		r.t.Fatalf("cluster status on %s: %v", node, err)
	}
	return st
}

// Unplug disconnects both cables of a node.
func (r *testLab) Unplug(node string) time.Time {
	r.t.Helper()
	return r.UnplugNetwork(node, lab.AllNetworks)
}

// UnplugNetwork disconnects a node from one network.
func (r *testLab) UnplugNetwork(node string, n lab.Network) time.Time {
	r.t.Helper()
	since := time.Now() // the effects may be logged before Link returns
	if err := r.Link(r.t.Context(), node, n, false); err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: cables of %s unplugged: %s", clock(), node, n)
	return since
}

// Plug reconnects all cables of a node.
func (r *testLab) Plug(node string) time.Time {
	r.t.Helper()
	since := time.Now()
	if err := r.Link(r.t.Context(), node, lab.AllNetworks, true); err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: cables of %s plugged in", clock(), node)
	return since
}

// PowerOff cuts the power of a node and returns when it was cut.
func (r *testLab) PowerOff(node string) time.Time {
	r.t.Helper()
	res, err := r.Power(r.t.Context(), node, lab.PowerOff)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: %s powered off", clock(), node)
	return res.CutAt
}

// PowerOn powers a node on and returns the time at which it had booted.
func (r *testLab) PowerOn(node string) time.Time {
	r.t.Helper()
	if _, err := r.Power(r.t.Context(), node, lab.PowerOn); err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s: %s powered on", clock(), node)
	return time.Now()
}

// PID returns the host PID of a unit's main process.
func (r *testLab) PID(node, unit string) int {
	r.t.Helper()
	pids, err := r.unitPIDs(node, unit)
	if err != nil || len(pids) == 0 {
		r.t.Fatalf("%s of %s is not running: %v", unit, node, err)
	}
	return pids[0]
}

// unitPIDs lists a unit's processes, the oldest first.
func (r *testLab) unitPIDs(node, unit string) ([]int, error) {
	return sys.Cgroup(filepath.Join(r.Cgroup(node), "system.slice", unit+".service")).Procs()
}

// The services of a node: the agent is Sauh's per-node daemon, and the guard is its self-fencing daemon.
const (
	agentUnit = "sauh-agent"
	guardUnit = "sauh-guard"
)

// Signal sends a signal to the main process of a unit.
func (r *testLab) Signal(node, unit string, sig syscall.Signal) time.Time {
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

// cliResult is the result of a sauh command.
type cliResult struct {
	line     string
	out, err string
	code     int
	took     time.Duration
}

func (a cliResult) String() string {
	return fmt.Sprintf("sauh %s: exit status %d after %v\n%s%s", a.line, a.code, a.took.Round(time.Millisecond), a.out,
		a.err)
}

// Sauh runs a command line in a node. Words are separated by blanks.
func (r *testLab) Sauh(node, line string) cliResult {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	cmd := r.Exec(ctx, node, append([]string{"sauh"}, strings.Fields(line)...)...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	begin := time.Now()
	err := cmd.Run()
	a := cliResult{line: line, out: stdout.String(), err: stderr.String(), took: time.Since(begin)}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		a.code = exit.ExitCode()
	} else if err != nil {
		r.t.Fatalf("%s: sauh %s: %v", node, line, err)
	}
	return a
}

// Must runs a command line that has to succeed.
func (r *testLab) Must(node, line string) cliResult {
	r.t.Helper()
	a := r.Sauh(node, line)
	if a.code != 0 {
		r.t.Fatalf("on %s: %s", node, a)
	}
	return a
}

// Refused runs a command line that must fail with exit status 1 and one line on standard error that contains all of
// want.
func (r *testLab) Refused(node, line string, want ...string) cliResult {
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
func (r *testLab) Shell(node, line string) string {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	out, err := r.Exec(ctx, node, "sh", "-c", line).CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s: %s: %v\n%s", node, line, err, out)
	}
	return strings.TrimSpace(string(out))
}

// pollInterval is the interval of Eventually and Throughout.
const pollInterval = 50 * time.Millisecond

// maxPollPause bounds the pause of Eventually after a slow check, when labs overlap. Without a pause, a check that
// starts a program would take a whole core from them.
const maxPollPause = 500 * time.Millisecond

// Eventually waits until ok returns nil, and returns how long that took. The test fails if ok still fails after within,
// which is usually waitTimeout.
func (r *testLab) Eventually(what string, within time.Duration, ok func() error) time.Duration {
	r.t.Helper()
	begin := time.Now()
	var pause time.Duration
	check := func() error {
		if *overlapping {
			time.Sleep(pause)
		}
		began := time.Now()
		defer func() { pause = min(2*time.Since(began), maxPollPause) }()
		return ok()
	}
	if err := testutil.Poll(pollInterval, within, check); err != nil {
		r.t.Fatalf("%s: %s: %v", clock(), what, err)
	}
	return time.Since(begin)
}

// Throughout polls ok for the duration d and fails the test on the first error. With a nil ok, it only waits.
func (r *testLab) Throughout(d time.Duration, what string, ok func() error) {
	r.t.Helper()
	end := time.After(d)
	tick := time.NewTicker(pollInterval)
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

// printLogs prints the last lines of the logs of the lab, of every unit and of the guests' serial ports.
func (r *testLab) printLogs() {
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
		lines = slices.DeleteFunc(lines, func(l string) bool {
			return strings.Contains(l, " level=WARN ") && strings.Contains(l, " from=etcd")
		})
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
func (r *testLab) Record(name string, took time.Duration) {
	r.t.Helper()
	r.t.Logf("%s: %v", name, took.Round(time.Millisecond))
	figuresMu.Lock()
	defer figuresMu.Unlock()
	figures[name] = max(figures[name], took)
}
