//go:build lab

package labtest

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// soakBusyGuests is how many guests write at the busy rate, which is what two cores can sustain beside the tasks. The
// others write slowly.
const soakBusyGuests = 3

var (
	soakBusy = integrity.Load{Writers: 4, Rate: 100, NewClusters: 8}
	soakIdle = integrity.Load{Writers: 1, Rate: 4}
)

// beforeFailover is safely shorter than the HA lease. The writers of a guest with a scheduled replica must stop before
// it fails over.
const beforeFailover = 5 * time.Second

// soakRound is the plan of one round of the soak test, and its results.
type soakRound struct {
	*soak
	parts    []*soakGuestRound // one for each guest, the busy ones first
	faults   []soakFault
	duration time.Duration // from the last fault until all faults are undone

	began   time.Time
	boots   map[string]int // each node's init process at that time
	faulted atomic.Bool
	running atomic.Int32 // the number of running tasks
}

// soakFault is a fault on the node that comes steps positions after the node of a busy guest.
type soakFault struct {
	kind  string
	at    time.Duration
	part  *soakGuestRound
	steps int
}

var soakFaultKinds = []string{
	"power cut", "power cut", "agent killed", "agent killed", "agent paused", "partition", "cluster network down",
	"management network down", "guest killed",
}

// plan depends only on the seed, the round's number and the list of guests, so it names nodes relative to the guests.
func (s *soak) plan(seed uint64, number int) *soakRound {
	random, r := rand.New(rand.NewPCG(seed, uint64(number))), &soakRound{soak: s}
	millis := func(limit int) time.Duration { return time.Duration(random.IntN(limit)) * time.Millisecond }
	for i, index := range random.Perm(len(s.guests)) {
		p := &soakGuestRound{soakGuest: s.guests[index], round: r, backups: map[string]soakSpan{}}
		r.parts = append(r.parts, p)
		if i >= soakBusyGuests {
			continue
		}
		p.at, p.via, p.choice = millis(1000), s.names[random.IntN(len(s.names))], random.IntN(1000)
		tasks := p.possibleTasks()
		random.Shuffle(len(tasks), func(i, j int) { tasks[i], tasks[j] = tasks[j], tasks[i] })
		if p.tasks = tasks[:2]; tasks[0].last || tasks[0].name == tasks[1].name {
			p.tasks = tasks[:1]
		}
	}
	for range []int{0, 1, 1, 1, 1, 2}[random.IntN(6)] {
		f := soakFault{kind: soakFaultKinds[random.IntN(len(soakFaultKinds))]}
		f.steps = []int{0, 0, 0, 1, 2}[random.IntN(5)]
		f.part = r.parts[random.IntN(min(soakBusyGuests, len(r.parts)))]
		f.at = f.part.at + millis(1000<<random.IntN(4))
		if f.kind == "guest killed" && !f.part.hasHA() { // nothing promises to restart it
			f.kind = "agent killed"
		}
		r.faults = append(r.faults, f)
	}
	slices.SortFunc(r.faults, func(a, b soakFault) int { return cmp.Compare(a.at, b.at) })
	r.duration = time.Duration([]int{1, 4, 9, 14, 20}[random.IntN(5)]) * time.Second // around the lease of 10 s
	return r
}

// run returns when the faults have ended and all commands have returned.
func (r *soakRound) run() {
	for _, p := range r.parts {
		p.node = testutil.Value(p.Find())(r.t).Node
		load := soakIdle
		if p.tasks != nil {
			load = soakBusy
			r.t.Logf("plan: at %v, through %s, %v on %s: %v", p.at, p.via, p.soakGuest, p.node, p.tasks)
		}
		p.synced, p.writers = time.Now(), p.data.Start(r.t.Context(), load)
	}
	for _, f := range r.faults {
		r.t.Logf("plan: at %v, %s on %s (node of %d, plus %d), until %v", f.at, f.kind,
			r.nodeAfter(f.part.node, f.steps), f.part.id, f.steps, r.faults[len(r.faults)-1].at+r.duration)
	}
	for _, p := range r.parts {
		testutil.Must(r.t, p.writers.Wait(r.ctx(waitTimeout), 3))
	}
	r.began, r.boots = time.Now(), map[string]int{}
	for _, n := range r.names {
		r.boots[n] = r.initOf(n)
	}
	var admins sync.WaitGroup
	defer admins.Wait()
	for _, p := range r.parts {
		admins.Go(p.work)
	}
	if len(r.faults) == 0 {
		return
	}
	defer func() {
		r.Repair()
		r.t.Logf("%s: the faults have ended", clock())
	}()
	for _, f := range r.faults {
		time.Sleep(time.Until(r.began.Add(f.at)))
		if !r.faulted.Swap(true) {
			for _, p := range r.parts {
				if p.replication == "scheduled" {
					time.AfterFunc(beforeFailover, func() { p.writers.Stop() })
				}
			}
		}
		r.inject(f)
	}
	time.Sleep(r.duration)
}

func (r *soakRound) inject(f soakFault) {
	node, tasks := r.nodeAfter(f.part.node, f.steps), r.running.Load()
	r.t.Logf("%s: %s on %s, during %d tasks", clock(), f.kind, node, tasks)
	r.counts["faults: "+f.kind]++
	if tasks > 0 {
		r.counts["faults during a task"]++
	}
	switch f.kind {
	case "power cut":
		r.PowerOff(node)
	case "agent killed":
		if pids, _ := r.unitPIDs(node, agentUnit); len(pids) > 0 { // an earlier fault may have ended it
			_ = syscall.Kill(pids[0], syscall.SIGKILL)
		}
	case "agent paused":
		r.pause(node, agentUnit)
	case "partition":
		r.partition(lab.Partition{Groups: [][]string{{node}, {r.nodeAfter(node, 1), r.nodeAfter(node, 2)}}})
	case "cluster network down":
		r.UnplugNetwork(node, lab.Cluster)
	case "management network down":
		r.UnplugNetwork(node, lab.Mgmt)
	case "guest killed": // on another node, it hits only the target of a migration
		_ = f.part.cgroup(node).Kill()
	}
}

// soakSpan is the period in which a snapshot, clone or backup was taken. It has no end if its command failed, since the
// task may continue.
type soakSpan struct{ from, to time.Time }

// soakGuestRound is what one guest does in a round.
type soakGuestRound struct {
	*soakGuest
	round   *soakRound
	node    string // at the start of the round
	writers *integrity.Writers

	tasks  []soakTask
	at     time.Duration
	via    string // the node that runs the commands
	choice int    // selects target nodes and storages

	done   int    // the number of completed tasks
	failed string // the task that a fault interrupted
	// synced is a time up to which the scheduled replica has all writes.
	synced  time.Time
	clone   soakSpan
	backups map[string]soakSpan // by storage
	// revertedTo is the snapshot or backup to which the guest was rolled back or restored. If that task failed, the
	// disk may have either the earlier or the latest content.
	revertedTo soakSpan
	// needsStart is set between a task's own commands that stop and start the guest.
	needsStart bool
}

// soakTask is what an administrator does with a few commands. It ends at the first one that fails.
type soakTask struct {
	name    string
	applies bool
	last    bool // it stops the writers, so no task can follow it
	run     func() error
}

func (t soakTask) String() string { return t.name }

func (p *soakGuestRound) possibleTasks() []soakTask {
	return slices.DeleteFunc([]soakTask{
		{"migrate", true, false, p.migrate},
		{"migrate", true, false, p.migrate},
		{"move", p.replication == "" && len(p.moveTargets()) > 1, false, p.move},
		{"resize", true, false, func() error { return p.offlineIfContainer("disk resize %d %s +4M", p.id, p.disk) }},
		{"snapshot", true, false, func() error { return p.withSnapshot("", func(soakSpan) error { return nil }) }},
		{"vmstate", p.kind == model.VM, false, func() error {
			return p.withSnapshot("--vmstate", func(soakSpan) error { return nil })
		}},
		{"rollback", true, true, func() error { return p.withSnapshot("", p.rollBack) }},
		{"clone", true, false, p.cloneAndDestroy},
		{"archive", true, false, func() error { return p.backUp("files") }},
		{"repository", true, false, func() error { return p.backUp("repo") }},
		{"restore", true, true, p.restore},
		{"replicate", p.replication != "", false, p.replicate},
		{"reboot", true, false, func() error { return p.do("reboot %d", p.id) }},
	}, func(t soakTask) bool { return !t.applies })
}

// work runs the tasks. It must not end the test, because it has its own goroutine.
func (p *soakGuestRound) work() {
	r := p.round
	time.Sleep(p.at)
	for _, task := range p.tasks {
		err := p.awaitReady()
		if err != nil && r.faulted.Load() {
			return
		}
		if err == nil {
			r.running.Add(1)
			err = task.run()
			r.running.Add(-1)
		}
		if err != nil {
			if p.failed = task.name; !r.faulted.Load() {
				r.t.Errorf("%s of %v failed without a fault: %v", task, p.soakGuest, err)
			}
			return
		}
		p.done++
	}
}

// awaitReady waits until the guest writes and its replica has caught up with the previous task, or for a fault.
func (p *soakGuestRound) awaitReady() (err error) {
	_ = testutil.Poll(4*pollInterval, waitTimeout, func() error {
		if err = cmp.Or(p.writers.Wait(p.r.ctx(time.Second), 4), p.replicaReady()); p.round.faulted.Load() {
			return nil
		}
		return err
	})
	return err
}

func (p *soakGuestRound) sauh(line string) (string, error) {
	began := time.Now()
	out, err := p.r.Exec(p.r.ctx(2*waitTimeout), p.via, "sh", "-c", "exec sauh "+line).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out[max(0, len(out)-600):])
	}
	p.r.t.Logf("%s: sauh %s: %v after %.1f s", clock(), line, cmp.Or[any](err, "ok"), time.Since(began).Seconds())
	return string(out), err
}

func (p *soakGuestRound) do(format string, args ...any) error {
	_, err := p.sauh(p.command(format, args...))
	return err
}

// timed runs a command that takes a snapshot, clone or backup, and returns when it ran.
func (p *soakGuestRound) timed(line string) (span soakSpan, out string, err error) {
	span.from = time.Now()
	if out, err = p.sauh(line); err == nil {
		span.to = time.Now()
	}
	return span, out, err
}

func (p *soakGuestRound) offlineIfContainer(format string, args ...any) error {
	if p.kind == model.VM {
		return p.do(format, args...)
	}
	return p.whileOff(func() error { return p.do(format, args...) })
}

func (p *soakGuestRound) whileOff(action func() error) error {
	p.needsStart = true
	err := p.do("shutdown %d", p.id)
	if err == nil {
		err = action()
	}
	if err == nil {
		err = p.do("start %d", p.id)
	}
	p.needsStart = err != nil
	return err
}

func (p *soakGuestRound) migrate() error {
	to, flag := p.round.nodeAfter(p.node, 1+p.choice%2), "--online"
	if p.replication != "" {
		job, err := p.r.job(p.jobID())
		if err != nil {
			return err
		}
		to = job.Target
	}
	if p.kind == model.CT {
		flag = "--restart"
	}
	return p.do("migrate %d --to %s %s", p.id, to, flag)
}

func (p *soakGuestRound) moveTargets() []string {
	return slices.DeleteFunc(slices.Clone(p.round.storages), func(name string) bool {
		return isLocalStorage(name) && name != p.home
	})
}

// move leaves the disk on the other storage.
func (p *soakGuestRound) move() error {
	conf, err := p.round.config(p.id)
	if err != nil {
		return err
	}
	targets := slices.DeleteFunc(p.moveTargets(), func(name string) bool {
		return strings.HasPrefix(conf[p.disk], name+":")
	})
	to, format := targets[p.choice%len(targets)], ""
	if to != "ceph" {
		format = "--format qcow2"
	}
	return p.offlineIfContainer("disk move %d %s --delete --storage %s %s", p.id, p.disk, to, format)
}

func (p *soakGuestRound) withSnapshot(options string, action func(taken soakSpan) error) error {
	taken, _, err := p.timed(p.command("snapshot %d soak %s", p.id, options))
	if err == nil {
		err = action(taken)
	}
	if err == nil {
		err = p.do("snapshots delete %d soak", p.id)
	}
	return err
}

func (p *soakGuestRound) rollBack(taken soakSpan) error {
	_ = p.writers.Wait(p.r.ctx(time.Second), 20) // so that the rollback has writes to undo
	p.writers.Stop()
	p.revertedTo = taken
	return p.do("rollback %d soak --start", p.id)
}

// cloneAndDestroy clones the guest. It keeps every second clone for the round's final check, which reads it.
func (p *soakGuestRound) cloneAndDestroy() (err error) {
	if p.kind == model.VM {
		p.clone, _, err = p.timed(p.command("clone %d %d", p.id, p.cloneID()))
	} else {
		err = p.withSnapshot("", func(taken soakSpan) error {
			p.clone = taken
			return p.do("clone %d %d --snapname soak", p.id, p.cloneID())
		})
	}
	if err != nil || p.choice%2 == 0 {
		return err
	}
	return p.do("destroy %d", p.cloneID())
}

func (p *soakGuestRound) backUp(storage string) error {
	_, _, err := p.newBackup(storage)
	return err
}

func (p *soakGuestRound) newBackup(storage string) (span soakSpan, volume string, err error) {
	span, out, err := p.timed(fmt.Sprintf("backup create %d --storage %s", p.id, storage))
	p.backups[storage] = soakSpan{cmp.Or(p.backups[storage].from, span.from), span.to}
	return span, regexp.MustCompile(storage + `:\S+`).FindString(out), err
}

// restore replaces the guest with a new backup.
func (p *soakGuestRound) restore() error {
	taken, volume, err := p.newBackup([]string{"files", "repo"}[p.choice%2])
	if err != nil {
		return err
	}
	p.writers.Stop()
	return p.whileOff(func() error {
		p.revertedTo = taken
		_, err := p.sauh("backup restore --force " + volume)
		return err
	})
}

func (p *soakGuestRound) replicate() error {
	span, _, err := p.timed("replication run " + p.jobID())
	if err == nil {
		p.synced = span.from
	}
	return err
}
