//go:build lab

package labtest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// sampleInterval is how often the sampler reads the guests' cgroups on every node.
const sampleInterval = 50 * time.Millisecond

// vcpuBusy is the CPU time per sample from which a vCPU counts as running. A stopped one uses none, and monitor queries
// cost microseconds.
const vcpuBusy = 2 * time.Millisecond

// busySamples is the number of consecutive samples in which two processes must both have run to prove an overlap. The
// nodes are read one after the other and the sampler may stall between them, so two samples can both span one handover.
const busySamples = 3

// process is a QEMU process that the sampler saw.
type process struct {
	node     string
	vmid     model.VMID
	pid      int // host PID
	incoming bool
	cephOnly bool      // it was started with all writable disks on Ceph
	started  time.Time // according to the kernel
	first    time.Time // when it was first seen alive
	last     time.Time // when it was last seen alive
	frozen   bool      // at the last sample
	// frozenAt is when it was last seen to freeze, thawedAt when it was last seen
	// running after that; both may be zero.
	frozenAt, thawedAt time.Time
	cpu                time.Duration // of its virtual CPUs at the last sample
	busy               int           // samples in a row in which they ran
	migratedAway       bool          // the guest has migrated away by post-copy
}

func (p *process) String() string {
	const format = "15:04:05.000"
	s := fmt.Sprintf("%d on %s pid %d: started %s, seen %s to %s", p.vmid, p.node, p.pid, p.started.Format(format),
		p.first.Format(format), p.last.Format(format))
	if !p.frozenAt.IsZero() {
		s += ", frozen " + p.frozenAt.Format(format)
	}
	if !p.thawedAt.IsZero() {
		s += ", thawed " + p.thawedAt.Format(format)
	}
	return s
}

// doubleRun is a sample in which several processes of one guest ran.
type doubleRun struct {
	at      time.Time
	running []process // oldest first
}

// sampler reads the guests' cgroups of all nodes from the host every 50 ms. It checks that no two QEMU processes of one
// guest run at the same time: if two exist, one is frozen, or one awaits a migration and only one has busy vCPUs.
type sampler struct {
	lab    *lab.Lab
	nodes  []string
	cancel context.CancelFunc
	done   chan struct{}

	mu         sync.Mutex
	all        []*process          // in the order of their appearance; guarded by mu
	live       map[string]*process // by node, guest and pid; guarded by mu
	exempt     map[model.VMID]bool // guarded by mu
	doubleRuns []doubleRun         // guarded by mu
	samples    int                 // guarded by mu
	longest    time.Duration       // between two samples; guarded by mu
}

func newSampler(r *lab.Lab, nodes int) *sampler {
	ctx, cancel := context.WithCancel(context.Background())
	s := &sampler{
		lab: r, cancel: cancel, done: make(chan struct{}), live: map[string]*process{}, exempt: map[model.VMID]bool{},
	}
	for i := range nodes {
		s.nodes = append(s.nodes, lab.NodeName(i+1))
	}
	go s.run(ctx)
	return s
}

// exempt allows a guest a second QEMU until the test ends. It is for tests that keep one alive on a storage that
// rejects its writes.
func (r *testLab) exempt(id model.VMID) {
	r.sampler.mu.Lock()
	defer r.sampler.mu.Unlock()
	r.sampler.exempt[id] = true
}

// catchUp returns after a sample that began after the call.
func (s *sampler) catchUp() {
	count := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.samples
	}
	tick := time.NewTicker(sampleInterval / 5)
	defer tick.Stop()
	for wanted := count() + 2; count() < wanted; {
		<-tick.C
	}
}

func (s *sampler) stop() {
	s.cancel()
	<-s.done
}

func (s *sampler) run(ctx context.Context) {
	defer close(s.done)
	tick := time.NewTicker(sampleInterval)
	defer tick.Stop()
	last := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		s.sample()
		s.mu.Lock()
		s.samples++
		s.longest = max(s.longest, time.Since(last))
		s.mu.Unlock()
		last = time.Now()
	}
}

// sample reads every node once.
func (s *sampler) sample() {
	seen := map[string]bool{}
	byGuest := map[model.VMID][]*process{}
	for _, node := range s.nodes {
		guests := s.guests(node)
		entries, _ := os.ReadDir(guests) // a node that is off has none
		for _, e := range entries {
			id, err := model.ParseVMID(e.Name())
			if err != nil {
				continue
			}
			for _, p := range s.scan(node, id, sys.Cgroup(filepath.Join(guests, e.Name()))) {
				seen[p.key()] = true
				if !s.isIdle(p) {
					byGuest[id] = append(byGuest[id], p)
				}
			}
		}
	}
	s.mu.Lock()
	for k := range s.live {
		if !seen[k] {
			delete(s.live, k)
		}
	}
	s.mu.Unlock()
	for _, ps := range byGuest {
		s.check(ps)
	}
}

// isIdle reports whether a process has not run since its guest migrated away.
func (s *sampler) isIdle(p *process) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.migratedAway && p.busy < busySamples
}

func (s *sampler) guests(node string) string {
	return filepath.Join(s.lab.Cgroup(node), "sauh", "guests")
}

func (p *process) key() string { return fmt.Sprintf("%s/%d/%d", p.node, p.vmid, p.pid) }

// scan records the QEMU processes of one cgroup.
func (s *sampler) scan(node string, id model.VMID, c sys.Cgroup) []*process {
	pids, err := c.Procs()
	if err != nil {
		return nil
	}
	var out []*process
	for _, pid := range pids {
		if !isQEMU(pid) {
			continue
		}
		frozen, err := c.Frozen()
		freeze, freezeErr := os.ReadFile(filepath.Join(string(c), "cgroup.freeze"))
		if err != nil || freezeErr != nil {
			continue
		}
		if p := s.update(node, id, pid, frozen, strings.HasPrefix(string(freeze), "1")); p != nil {
			out = append(out, p)
		}
	}
	return out
}

// update refreshes the record of a process. It returns nil if the process has just exited or has no vCPU.
func (s *sampler) update(node string, id model.VMID, pid int, frozen, freezerOn bool) *process {
	now := time.Now() // before the process is read, so that it was alive at this time however late the sampler runs
	cpu, ok := vcpuTime(pid)
	if !ok {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	fresh := &process{node: node, vmid: id, pid: pid}
	p := s.live[fresh.key()]
	if p == nil {
		p = fresh
		var args []string
		if p.started, args, ok = origin(pid); !ok {
			return nil
		}
		p.incoming, p.cephOnly = slices.Contains(args, "-incoming"), writesOnlyToCeph(args)
		p.first, p.cpu = now, cpu
		s.live[p.key()] = p
		s.all = append(s.all, p)
	}
	p.last = now
	// A killed process leaves the freezer in order to exit, but runs no more user code.
	frozen = frozen || p.frozen && freezerOn
	switch {
	case frozen && !p.frozen:
		p.frozenAt = now
	case !frozen && p.frozen:
		p.thawedAt = now
	}
	p.frozen = frozen
	if cpu-p.cpu >= vcpuBusy {
		p.busy++
	} else {
		p.busy = 0
	}
	p.cpu = cpu
	return p
}

// markMigratedAway records that a guest has left its process on a node by post-copy. That process only sends memory, so
// it violates the invariant only if its vCPUs run.
func (s *sampler) markMigratedAway(id model.VMID, node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.live {
		if p.vmid == id && p.node == node {
			p.migratedAway = true
		}
	}
}

// check applies the invariant to one guest's processes in one sample. They were read one after the other, so it reads
// each again: a process that was running before and after was running in between.
func (s *sampler) check(ps []*process) {
	running := slices.DeleteFunc(slices.Clone(ps), func(p *process) bool {
		if p.frozen || !isQEMU(p.pid) {
			return true
		}
		frozen, err := sys.Cgroup(filepath.Join(s.guests(p.node), p.vmid.String())).Frozen()
		return err != nil || frozen
	})
	if len(running) < 2 {
		return
	}
	// A migration target keeps -incoming in its command line, so only the youngest process can still be waiting.
	youngest := slices.MaxFunc(running, func(a, b *process) int { return a.started.Compare(b.started) })
	busy := 0
	for _, p := range running {
		if p.busy >= busySamples {
			busy++
		}
	}
	if youngest.incoming && len(running) == 2 && busy < 2 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.exempt[running[0].vmid] {
		return
	}
	d := doubleRun{at: time.Now()}
	for _, p := range running {
		d.running = append(d.running, *p)
	}
	slices.SortFunc(d.running, func(a, b process) int { return a.started.Compare(b.started) })
	s.doubleRuns = append(s.doubleRuns, d)
}

// processes returns the guest's QEMU processes seen since the given time, in the order of their appearance.
func (s *sampler) processes(id model.VMID, since time.Time) []process {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []process
	for _, p := range s.all {
		if p.vmid == id && !p.last.Before(since) {
			out = append(out, *p)
		}
	}
	return out
}

// alive returns the guest's processes in the last sample.
func (s *sampler) alive(id model.VMID) []process {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []process
	for _, p := range s.live {
		if p.vmid == id {
			out = append(out, *p)
		}
	}
	return out
}

// violationsSince describes the double runs that no Ceph blocklist covers.
func (r *testLab) violationsSince(since time.Time) []string {
	r.sampler.mu.Lock()
	doubleRuns := slices.DeleteFunc(slices.Clone(r.sampler.doubleRuns), func(d doubleRun) bool {
		return !d.at.After(since)
	})
	r.sampler.mu.Unlock()
	if len(doubleRuns) == 0 {
		return nil
	}
	var log []entry
	for _, n := range r.names {
		log = append(log, r.LogOf(n, agentUnit, time.Time{})...)
	}
	var out []string
	for _, d := range doubleRuns {
		if d.coveredByBlocklist(log, testutil.Value(lease.Profile(r.profile))(r.t)) {
			continue
		}
		var names []string
		for _, p := range d.running {
			names = append(names, p.String())
		}
		out = append(out, d.at.Format("15:04:05.000 ")+strings.Join(names, " AND "))
	}
	r.t.Logf("the Ceph blocklist covers %d of %d samples with a double run", len(doubleRuns)-len(out), len(doubleRuns))
	return out
}

func (s *sampler) summary() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("sampler: %d samples, at most %v apart, %d QEMU processes seen, %d double runs",
		s.samples, s.longest.Round(time.Millisecond), len(s.all), len(s.doubleRuns))
}

// isQEMU distinguishes QEMU from the shell that executes it.
func isQEMU(pid int) bool {
	comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	return err == nil && strings.HasPrefix(string(comm), "qemu-system")
}

// origin returns a process's start time and arguments.
func origin(pid int) (started time.Time, args []string, ok bool) {
	ticks, err := sys.ProcessStart(pid)
	if err != nil {
		return time.Time{}, nil, false
	}
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return time.Time{}, nil, false
	}
	const tick = 10 * time.Millisecond // USER_HZ is 100 on every Linux
	return wallTime(time.Duration(ticks) * tick), strings.Split(string(line), "\x00"), true
}

// vcpuTime returns the CPU time of a QEMU's vCPU threads, which it finds by name. ok is false for a process without
// vCPUs, such as one that is starting or the parent that daemonizes it.
func vcpuTime(pid int) (sum time.Duration, ok bool) {
	dir := fmt.Sprintf("/proc/%d/task", pid)
	tasks, err := os.ReadDir(dir)
	if err != nil {
		return 0, false
	}
	for _, t := range tasks {
		comm, err := os.ReadFile(filepath.Join(dir, t.Name(), "comm"))
		if err != nil || !strings.HasPrefix(string(comm), "CPU ") {
			continue
		}
		stat, err := os.ReadFile(filepath.Join(dir, t.Name(), "schedstat"))
		if err != nil {
			continue
		}
		ns, _, _ := strings.Cut(string(stat), " ")
		n, _ := strconv.ParseInt(ns, 10, 64) // 0 without scheduler statistics
		sum, ok = sum+time.Duration(n), true
	}
	return sum, ok
}
