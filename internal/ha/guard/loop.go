package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// groupXattr names the extended attribute that marks the cgroup of a protected group: a guest that is registered with
// the guard (the node's self-fencing daemon). It holds the lease.Group as JSON. A restarted guard uses it to find the
// groups of its predecessor.
const groupXattr = "sauh.guard"

// Run runs the guard until ctx is done and no group is protected. It then disarms the watchdog and returns nil. It
// never stops while a group is protected. It returns an error at once if it cannot operate, for example because another
// process holds the watchdog.
func Run(ctx context.Context, cfg Config) error {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return err
	}
	found, err := scan(cfg)
	if err != nil {
		return err
	}
	calls, epochs := make(chan call), make(chan uint64)
	srv, err := listen(ctx, cfg.Socket, calls)
	if err != nil {
		return err
	}
	defer srv.close()
	name, params := startProfile(cfg)
	assumed := params
	if cfg.Watchdog != NoWatchdog { // until the device is open, assume the longest allowed timeout
		assumed.Watchdog = params.LongestWatchdog()
	}
	l := &loop{
		cfg: cfg, log: cfg.Log, calls: calls, epochs: epochs,
		markers: newMarkerReader(epochs, srv.done), profile: profile{name: name, params: params},
		blocked: make(chan struct{}, 1), muter: newMuter(cfg),
	}
	go l.muter.run(srv.done) // not waited for, because it may block indefinitely
	if l.blocker, err = cfg.openBlocker(cfg.CgroupRoot); err != nil {
		l.cannotBlockReason = err.Error()
		l.log.Warn("cannot block guests' connections; guests on Ceph or NFS reset this node when its lease expires",
			"err", err)
	} else {
		defer func() { _ = l.blocker.Close() }()
		go l.dropUnresolved(srv.done) // not waited for, because it may block indefinitely
	}
	for i, g := range found {
		found[i] = l.withSupportedOptions(g)
	}
	l.state = lease.NewGuard(assumed, cfg.Watchdog != NoWatchdog, cfg.now(), found)
	l.watchdog.init(cfg)
	defer l.watchdog.close()
	for _, g := range found {
		l.log.Warn("found an HA-managed guest left by a previous guard; it stays frozen until the lease is renewed",
			"guest", g.Name, "epoch", g.Epoch)
	}
	return l.run(ctx)
}

// scan returns the groups that an earlier guard protected during this boot.
func scan(cfg Config) ([]lease.Group, error) {
	dir := GuestsDir(cfg.CgroupRoot)
	if err := sys.Cgroup(dir).Create(); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("list guests in %s: %w", dir, err)
	}
	var found []lease.Group
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		value, ok, err := sys.Cgroup(path).Mark(groupXattr)
		if errors.Is(err, fs.ErrNotExist) || (err == nil && !ok) {
			continue
		}
		if err != nil {
			return nil, err
		}
		// A group whose attribute cannot be decoded counts as one of the oldest epoch that requires a reset.
		g := lease.Group{OnDeadline: lease.FreezeGroup}
		if err := json.Unmarshal(value, &g); err != nil {
			g = lease.Group{OnDeadline: lease.ResetMachine}
		}
		g.Name, g.Cgroup = e.Name(), path
		found = append(found, g)
	}
	return found, nil
}

// loop is the goroutine that performs all operations on the cgroups and the watchdog, in order. If one of them hangs,
// the watchdog is no longer fed either.
type loop struct {
	cfg      Config
	log      *slog.Logger
	state    lease.Guard
	calls    <-chan call
	epochs   <-chan uint64
	markers  *markerReader // reads fence markers: files on shared storage that tell the node to fence itself
	watchdog watchdogManager
	profile  profile

	blocker           blocker // nil if the kernel cannot block; cannotBlockReason then says why
	cannotBlockReason string
	blocked           chan struct{} // wakes dropUnresolved
	muter             *muter

	// wake is when the state machine needs its next step. Only a step changes it, so frequent requests cannot postpone
	// that step.
	wake       time.Duration
	fences     []pendingFence
	thawFailed []string // reported with the next tick
	stopping   bool
	fatal      error
}

// pendingFence is a Fence request that waits for its groups to die: those that were started before epoch. The epoch is
// a counter that rises each time the node is fenced.
type pendingFence struct {
	epoch uint64
	reply chan<- response
}

func (l *loop) run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	stop := ctx.Done()
	for {
		select {
		case <-timer.C:
			l.tick()
		case c := <-l.calls:
			l.handle(c)
		case epoch := <-l.epochs:
			_ = l.step(lease.FenceMarkerRead{Epoch: epoch})
		case <-l.watchdog.holderExited:
			l.watchdog.startHolder()
		case <-stop:
			stop = nil
			l.stop()
		}
		if l.fatal != nil {
			return l.fatal
		}
		l.completeFences()
		if l.stopping && len(l.state.Groups()) == 0 {
			return l.watchdog.disarm()
		}
		l.markers.poll(l.state.FenceMarkers(), time.Now())
		timer.Reset(l.wake - l.cfg.now())
	}
}

func (l *loop) tick() {
	failed := l.thawFailed
	l.thawFailed = nil
	if len(failed) > 0 {
		_ = l.step(lease.Done{ThawFailed: failed})
		return
	}
	_ = l.step(lease.Tick{})
}

func (l *loop) stop() {
	l.stopping = true
	var names []string
	for _, g := range l.state.Groups() {
		names = append(names, g.Name)
	}
	if len(names) == 0 {
		l.log.Info("stopping: no HA-managed guests remain")
		return
	}
	l.log.Error("stop deferred: HA-managed guests remain on this node; the guard exits when all of them have been "+
		"stopped or migrated, and killing it triggers a watchdog reset", "guests", strings.Join(names, " "))
}

// step passes ev to the state machine and performs its actions until none is due or none makes progress. It returns an
// error if the state machine rejects ev.
func (l *loop) step(ev lease.GuardEvent) error {
	before := l.state
	now := l.cfg.now()
	next, actions, rejectErr := l.state.Step(now, ev)
	l.state = next
	for len(actions) > 0 {
		done, progress := l.perform(actions)
		now = l.cfg.now() // read the clock even without progress, so that the loop pauses after a slow attempt
		if !progress {
			break
		}
		l.state, actions, _ = l.state.Step(now, done)
	}
	// Use the time of the last step: a later one would postpone a watchdog feeding that has become due since.
	l.wake = l.state.Next(now)
	l.logChanges(before)
	return rejectErr
}

// perform executes the actions in order. progress reports whether a feeding, freeze or kill was confirmed.
func (l *loop) perform(actions []lease.GuardAction) (done lease.Done, progress bool) {
	for _, a := range actions {
		switch a := a.(type) {
		case lease.Freeze:
			if l.freeze(a.Group) {
				done.Frozen = append(done.Frozen, a.Group.Name)
			}
		case lease.Thaw:
			if err := l.thaw(a.Group); err != nil {
				l.log.Error("cannot thaw guest", "guest", a.Group.Name, "err", err)
				l.thawFailed = append(l.thawFailed, a.Group.Name)
			}
		case lease.Kill:
			if l.kill(a.Group) {
				done.Dead = append(done.Dead, a.Group.Name)
			}
		case lease.Reset:
			l.log.Error("resetting the node", "reason", a.Reason)
			if err := l.cfg.Reset(); err != nil {
				l.log.Error("cannot reset the node; no longer feeding the watchdog, if there is one", "err", err)
			}
		case lease.Feed:
			err := l.feed()
			done.Fed = err == nil
			if err != nil && !l.watchdog.isOpen() && len(l.state.Groups()) == 0 && !l.watchdog.mayRetry() {
				l.fatal = err
			} else if err != nil {
				l.log.Error("cannot feed the watchdog", "err", err)
			}
		}
	}
	return done, done.Fed || len(done.Frozen)+len(done.Dead) > 0
}

// feed feeds the watchdog, the first time by opening it. Since opening feeds the device, it must wait for the state
// machine's Feed action.
func (l *loop) feed() error {
	if l.watchdog.isOpen() {
		return l.watchdog.feed()
	}
	p, err := l.watchdog.arm(l.profile.params)
	if err == nil {
		l.state = l.state.Retime(l.cfg.now(), p)
		return nil
	}
	if l.profile.name == "" && l.cfg.Params == (lease.Params{}) && len(l.state.Groups()) == 0 &&
		!l.watchdog.mayRetry() {
		// The cluster may use the slow profile, which allows a device with a long minimum timeout. If it does not, the
		// agent's requests fail with the reason.
		if slow, _ := lease.GuardProfile(lease.ProfileSlow); l.switchTo(lease.ProfileSlow, slow) == nil {
			return nil
		}
	}
	return err
}

// freeze starts to freeze a group, blocks its connections, and reports whether both are confirmed. A missing cgroup
// runs nothing, but the sockets that it left behind cannot be blocked.
func (l *loop) freeze(g lease.Group) bool {
	c := sys.Cgroup(g.Cgroup)
	err := errors.Join(c.Freeze(), l.block(g))
	if errors.Is(err, fs.ErrNotExist) && !g.BlockNetwork {
		return true
	} else if err != nil {
		l.log.Error("cannot freeze guest", "guest", g.Name, "err", err)
		return false
	}
	l.mute(g, true)
	frozen, err := c.GuestFrozen()
	return frozen || errors.Is(err, fs.ErrNotExist)
}

// thaw undoes freeze: it unmutes a container's NICs, unblocks the connections and thaws the cgroup.
func (l *loop) thaw(g lease.Group) error {
	l.mute(g, false)
	if err := l.unblock(g); err != nil {
		return err
	}
	if err := sys.Cgroup(g.Cgroup).Thaw(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// mute stops or resumes the transmissions of a container's NICs. A VM needs none of this, because a frozen VM sends
// nothing.
func (l *loop) mute(g lease.Group, muted bool) {
	if sys.Cgroup(g.Cgroup).HasDiskCgroup() {
		l.muter.set(g.Name, muted)
	}
}

// kill kills a group and reports whether it is dead: its processes are gone and its cgroup is removed, so no process
// can enter it. The group is frozen first, so that a process that enters in the meantime does not run.
func (l *loop) kill(g lease.Group) bool {
	c := sys.Cgroup(g.Cgroup)
	_ = c.Freeze()
	for _, err := range []error{l.block(g), c.Kill()} { // it is killed even if it cannot be blocked
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			l.log.Error("cannot kill guest", "guest", g.Name, "err", err)
			return false
		}
	}
	if populated, err := c.Populated(); populated || (err != nil && !errors.Is(err, fs.ErrNotExist)) {
		return false
	}
	l.mute(g, false) // cancel a pending mute, which must not affect the next container with this ID
	return c.Remove() == nil
}

// logChanges logs the groups whose state differs from before.
func (l *loop) logChanges(before lease.Guard) {
	was := map[string]lease.GroupState{}
	for _, g := range before.Groups() {
		was[g.Name] = g.State
	}
	for _, g := range l.state.Groups() {
		if was[g.Name] != g.State {
			l.log.Info("guest is now "+string(g.State), "guest", g.Name, "epoch", g.Epoch)
		}
		delete(was, g.Name)
	}
	for name, state := range was {
		if state == lease.Killing {
			l.log.Info("guest was killed", "guest", name)
		} else {
			l.log.Info("guest is no longer guarded", "guest", name)
		}
	}
}

func (l *loop) completeFences() {
	waiting := l.fences[:0]
	for _, f := range l.fences {
		if l.state.Clean(f.epoch) {
			f.reply <- response{OK: true}
		} else {
			waiting = append(waiting, f)
		}
	}
	l.fences = waiting
}

// handle carries out one request.
func (l *loop) handle(c call) {
	if c.req.NotAfterNS != 0 && int64(l.cfg.now()) > c.req.NotAfterNS {
		c.reply <- errorResponse(
			model.Errorf(model.ErrUnavailable, "the request expired: the caller is no longer waiting"),
		)
		return
	}
	err := l.followProfile(c.req.Profile)
	if err != nil {
		c.reply <- errorResponse(err)
		return
	}
	switch c.req.Op {
	case "renew":
		err = l.step(lease.Renewal{Epoch: c.req.Epoch, Deadline: c.req.deadline()})
	case "protect":
		err = l.protect(*c.req.Group)
	case "unprotect":
		err = l.unprotect(c.req.Name)
	case "fence":
		l.log.Info("notified that this node was fenced", "epoch", c.req.Epoch)
		_ = l.step(lease.FenceOrder{Epoch: c.req.Epoch})
		l.fences = append(l.fences, pendingFence{epoch: c.req.Epoch, reply: c.reply})
		return
	case "status":
		s := l.status()
		c.reply <- response{OK: true, Status: &s}
		return
	}
	if err != nil {
		c.reply <- errorResponse(err)
		return
	}
	c.reply <- response{OK: true}
}

// groupName matches the valid names of groups, and thus of their cgroup directories.
var groupName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

func (l *loop) protect(g lease.Group) error {
	if l.stopping {
		return model.Errorf(model.ErrUnavailable, "cannot register guest %s: the guard is stopping", g.Name)
	}
	if !groupName.MatchString(g.Name) {
		return model.Invalidf("name", "%q is not a valid group name: use letters, digits, '.', '_' and '-'", g.Name)
	}
	want := filepath.Join(GuestsDir(l.cfg.CgroupRoot), g.Name)
	if g.Cgroup == "" {
		g.Cgroup = want
	}
	if g.Cgroup != want {
		return model.Invalidf("cgroup", "guest %s must be in %s, not in %s", g.Name, want, g.Cgroup)
	}
	g = l.withSupportedOptions(g)
	ev := lease.ProtectGroup{Group: g}
	if _, _, err := l.state.Step(l.cfg.now(), ev); err != nil { // a dry run; the real step follows
		return err
	}
	if err := l.markGroup(g); err != nil {
		return err
	}
	return l.step(ev)
}

// markGroup creates the group's cgroup and sets groupXattr on it, for a restarted guard. It must precede the
// registration: a superfluous attribute only pauses a guest, but a missing one leaves a guest that no guard freezes.
func (l *loop) markGroup(g lease.Group) error {
	value, err := json.Marshal(g)
	if err != nil {
		return fmt.Errorf("mark cgroup %s: %w", g.Cgroup, err)
	}
	c := sys.Cgroup(g.Cgroup)
	if err := c.Create(); err != nil {
		return err
	}
	if err := c.LimitDescendants(maxDescendants); err != nil {
		return err
	}
	return c.SetMark(groupXattr, value)
}

// maxDescendants limits the cgroups that a container can create, because the loop must visit each of them to freeze,
// block and remove the group. systemd needs one for each running unit.
const maxDescendants = 1024

func (l *loop) unprotect(name string) error {
	if !groupName.MatchString(name) {
		return model.Invalidf("name", "%q is not a valid group name", name)
	}
	groups := l.state.Groups()
	if err := l.step(lease.UnprotectGroup{Name: name}); err != nil {
		return err
	}
	if i := slices.IndexFunc(groups, func(g lease.GroupStatus) bool { return g.Name == name }); i >= 0 {
		if err := l.release(groups[i].Group); err != nil {
			return err
		}
	}
	return sys.Cgroup(filepath.Join(GuestsDir(l.cfg.CgroupRoot), name)).ClearMark(groupXattr)
}

func (l *loop) status() Status {
	s := Status{
		PID: os.Getpid(), Epoch: l.state.Epoch(), Groups: l.state.Groups(),
		Watchdog: l.cfg.Watchdog, Weaknesses: slices.Concat(l.cfg.weaknesses, l.watchdog.weaknesses()),
		Profile: l.profile.name, Stopping: l.stopping, Resetting: l.state.Resetting(),
		BlocksNetwork: l.blocker != nil, CannotBlock: l.cannotBlockReason,
	}
	if _, deadline, ok := l.state.Lease(); ok {
		s.Leased, s.LeftMS = true, (deadline - l.cfg.now()).Milliseconds()
	}
	l.watchdog.describe(&s, l.state.Params())
	return s
}
