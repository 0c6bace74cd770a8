//go:build room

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

// samplePace is how often the sampler looks at every node.
const samplePace = 50 * time.Millisecond

// vcpuBusy is the CPU time within one sample from which on a virtual CPU counts as
// running. A stopped one uses none; the monitor's questions cost microseconds.
const vcpuBusy = 2 * time.Millisecond

// busySamples is in how many consecutive samples two processes must both have run to prove an overlap. The nodes are
// read one after the other and the sampler may stall between them, so two samples can both span one handover.
const busySamples = 3

// process is a QEMU process that the sampler saw.
type process struct {
	node     string
	vmid     model.VMID
	pid      int // as the host numbers it
	incoming bool
	cephOnly bool      // it was started with all writable disks on Ceph
	started  time.Time // by the kernel
	first    time.Time // seen alive
	last     time.Time // seen alive
	frozen   bool      // at the last sample
	// frozenAt is when it was last seen to freeze, thawedAt when it was last seen
	// running after that; both may be zero.
	frozenAt, thawedAt time.Time
	cpu                time.Duration // of its virtual CPUs at the last sample
	busy               int           // samples in a row in which they ran
	left               bool          // its guest has left it for good
}

func (p *process) String() string {
	const format = "15:04:05.000"
	s := fmt.Sprintf("%d on %s pid %d: started %s, seen %s to %s", p.vmid, p.node, p.pid, p.started.Format(format), p.first.Format(format), p.last.Format(format))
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

// sampler looks at the guests' cgroups of all nodes, from outside, every 50 ms. It proves that no two QEMU
// processes of one guest run at the same time: of two that are there, one is frozen, or one waits for a
// migration and only one has virtual CPUs that use CPU time.
type sampler struct {
	room   *lab.Lab
	nodes  []string
	cancel context.CancelFunc
	done   chan struct{}

	mu      sync.Mutex
	all     []*process          // in the order of their appearance; guarded by mu
	live    map[string]*process // by node, guest and pid; guarded by mu
	spared  map[model.VMID]bool // guarded by mu
	doubles []doubleRun         // guarded by mu
	samples int                 // guarded by mu
	longest time.Duration       // between two samples; guarded by mu
}

func newSampler(r *lab.Lab, nodes int) *sampler {
	ctx, cancel := context.WithCancel(context.Background())
	s := &sampler{room: r, cancel: cancel, done: make(chan struct{}), live: map[string]*process{}, spared: map[model.VMID]bool{}}
	for i := range nodes {
		s.nodes = append(s.nodes, lab.NodeName(i+1))
	}
	go s.run(ctx)
	return s
}

// spare lets a guest have a second QEMU until the test ends, for those that let one live on a storage that refuses it.
func (r *room) spare(id model.VMID) {
	r.sampler.mu.Lock()
	defer r.sampler.mu.Unlock()
	r.sampler.spared[id] = true
}

// catchUp returns after a sample that began after the call.
func (s *sampler) catchUp() {
	count := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.samples
	}
	tick := time.NewTicker(samplePace / 5)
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
	tick := time.NewTicker(samplePace)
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

// sample looks at every node once.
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
			for _, p := range s.look(node, id, sys.Cgroup(filepath.Join(guests, e.Name()))) {
				seen[p.key()] = true
				if !s.standsStill(p) {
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
		s.judge(ps)
	}
}

// standsStill reports that a process has done nothing since its guest left it.
func (s *sampler) standsStill(p *process) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.left && p.busy < busySamples
}

func (s *sampler) guests(node string) string {
	return filepath.Join(s.room.Cgroup(node), "sauh", "guests")
}

func (p *process) key() string { return fmt.Sprintf("%s/%d/%d", p.node, p.vmid, p.pid) }

// look notes the QEMU processes of one cgroup.
func (s *sampler) look(node string, id model.VMID, c sys.Cgroup) []*process {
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
		if p := s.note(node, id, pid, frozen, strings.HasPrefix(string(freeze), "1")); p != nil {
			out = append(out, p)
		}
	}
	return out
}

// note brings what is known of a process up to date; nil if it has just ended or has no virtual CPU.
func (s *sampler) note(node string, id model.VMID, pid int, frozen, freezerOn bool) *process {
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

// leave says that a guest has left its process on a node by post-copy. The process sends memory and can never run the guest again, so it breaks the rule only if it does.
func (s *sampler) leave(id model.VMID, node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.live {
		if p.vmid == id && p.node == node {
			p.left = true
		}
	}
}

// judge applies the rule to the processes of one guest in one sample. They were looked at one after the other, so each
// is looked at once more: one that was running before and after was running between.
func (s *sampler) judge(ps []*process) {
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
	// Who was started to wait for a migration keeps that in its command line for ever, so only the youngest can be waiting.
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
	if s.spared[running[0].vmid] {
		return
	}
	d := doubleRun{at: time.Now()}
	for _, p := range running {
		d.running = append(d.running, *p)
	}
	slices.SortFunc(d.running, func(a, b process) int { return a.started.Compare(b.started) })
	s.doubles = append(s.doubles, d)
}

// processes are all QEMU processes of a guest that were seen since the moment given, in the order of their appearance.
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

// alive are those that were there at the last sample.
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
func (r *room) violationsSince(since time.Time) []string {
	r.sampler.mu.Lock()
	doubles := slices.DeleteFunc(slices.Clone(r.sampler.doubles), func(d doubleRun) bool { return !d.at.After(since) })
	r.sampler.mu.Unlock()
	if len(doubles) == 0 {
		return nil
	}
	var log []entry
	for _, n := range r.names {
		log = append(log, r.LogOf(n, agentUnit, time.Time{})...)
	}
	var out []string
	for _, d := range doubles {
		if d.coveredByBlocklist(log, testutil.Value(lease.Profile(r.profile))(r.t)) {
			continue
		}
		var names []string
		for _, p := range d.running {
			names = append(names, p.String())
		}
		out = append(out, d.at.Format("15:04:05.000 ")+strings.Join(names, " AND "))
	}
	r.t.Logf("the Ceph blocklist covers %d of %d samples with a double run", len(doubles)-len(out), len(doubles))
	return out
}

func (s *sampler) summary() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("sampler: %d samples, at most %v apart, %d QEMU processes seen, %d double runs",
		s.samples, s.longest.Round(time.Millisecond), len(s.all), len(s.doubles))
}

// isQEMU tells QEMU from the shell that becomes it.
func isQEMU(pid int) bool {
	comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	return err == nil && strings.HasPrefix(string(comm), "qemu-system")
}

// origin says when a process was started, and with which arguments.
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
	return wall(time.Duration(ticks) * tick), strings.Split(string(line), "\x00"), true
}

// vcpuTime is the CPU time that the virtual CPUs of a QEMU have used; its threads have names. It is not ok for a
// process that has no virtual CPU, or none yet: one that starts, and the one that leaves it in the background.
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
