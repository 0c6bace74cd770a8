package nodenetwork

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/nettrial"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// taskType and taskID are those of Proxmox VE.
	taskType, taskID = "srvreload", "networking"
	// stepInterval is how often the trial (the period in which a reloaded configuration is probed before it is kept) is
	// evaluated, and so how late a rollback can begin.
	stepInterval = 50 * time.Millisecond
	// programTimeout ends a syntax check or a rollback that hangs. A DHCP client gives up after one minute.
	programTimeout = 90 * time.Second
	// publishTimeout bounds the wait for the store after a change. The change itself needs no quorum.
	publishTimeout = 2 * time.Second
)

// ApplyNetwork implements api.NodeNetwork.
func (s *Service) ApplyNetwork(ctx context.Context, timeout time.Duration) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := s.changeableLocked()
	if err != nil {
		return "", err
	}
	host, err := s.host(ctx)
	if err != nil {
		return "", err
	}
	r, err := s.planAddresses(ctx, f)
	if err != nil {
		return "", err
	}
	if err := netconf.CheckApply(host, f.current, f.staged, r.kept); err != nil {
		return "", err
	}
	if err := s.CheckBridges(removedBridges(f)); err != nil {
		return "", err
	}
	return s.startLocked(ctx, func(ctx context.Context, t *task.Task) error {
		return s.apply(ctx, t, f, r, host, timeout)
	})
}

// removedBridges returns the bridges that the staged configuration deletes, or no longer starts at boot.
func removedBridges(f files) (removed []string) {
	started := f.staged.Started()
	for _, old := range f.current.Started() {
		stays := func(i netconf.Interface) bool { return i.Name == old.Name && i.Kind == netconf.Bridge }
		if old.Kind == netconf.Bridge && !slices.ContainsFunc(started, stays) {
			removed = append(removed, old.Name)
		}
	}
	return removed
}

// startLocked runs a change as a task, and refuses other changes until it has finished.
func (s *Service) startLocked(ctx context.Context, run func(context.Context, *task.Task) error) (string, error) {
	s.applying.Store(true)
	upid, err := s.Tasks.Start(ctx, taskType, taskID, func(ctx context.Context, t *task.Task) error {
		defer s.applying.Store(false)
		return run(ctx, t)
	})
	if err != nil {
		s.applying.Store(false)
	}
	return upid, err
}

func (s *Service) apply(
	ctx context.Context, t *task.Task, f files, r renumbering, host netconf.Host, timeout time.Duration,
) error {
	if !f.changed() {
		t.Logf("NOTE: no changes are staged, so nothing was reloaded")
		return nil
	}
	for line := range strings.Lines(netconf.Diff(f.current, f.staged)) {
		t.Logf("%s", strings.TrimRight(line, "\r\n"))
	}
	logWarnings(t, f.staged.Notes(host))
	check, err := s.check(ctx, f.staged)
	if err != nil {
		return fmt.Errorf("the syntax check failed, and nothing was changed: %w", err)
	}
	targets, down := s.reachable(ctx, s.targets(f))
	storages, broken := s.workingStorages(ctx)
	targets = append(targets, storages...)
	for _, name := range names(append(down, broken...)) {
		t.Logf("ignoring %s, which does not answer before the change", name)
	}
	if len(r.replaced) > 0 {
		release, err := s.Addresses.Announce(ctx, r.to)
		if err != nil {
			return err
		}
		defer release()
	}
	required, dropped := r.adjustTargets(targets)
	for _, name := range names(dropped) {
		t.Logf("ignoring %s, which is outside this node's new subnet", name)
	}
	left, err := s.LeaseRemaining(ctx)
	critical := s.partitionFreezesGuests()
	if err != nil && critical {
		return fmt.Errorf("ask the guard for the lease, which a rollback must meet: %w", err)
	}
	trial, err := nettrial.New(nettrial.Conditions{
		Lease: s.Lease, LeaseLeft: left, CheckTook: check, Wait: timeout, Critical: critical,
	})
	if err != nil {
		return err
	}
	t.Logf("reloading; the network must work within %v afterwards", trial.Wait)
	if critical && timeout > 0 {
		t.Logf("NOTE: HA-managed guests depend on this node, so it waits only while it can renew its lease")
	}
	deadline := time.Now().Add(left)
	if err := errors.Join(ctx.Err(), sys.WriteFile(s.trialFile(), []byte(f.staged.String()))); err != nil {
		return err
	}
	reason := s.runTrial(ctx, t, trial, deadline, required, f.current, func(ctx context.Context) ([]string, error) {
		return s.Machine.Reload(ctx, f.current, f.staged, host)
	})
	if reason == "" {
		if err = s.commit(t, f); err == nil {
			if len(r.replaced) == 0 { // with new addresses, the store may be unreachable until the agent has restarted
				s.publishBridges(ctx, t)
			}
			return s.switchAddresses(t, r)
		}
		reason = err.Error()
	}
	t.Logf("rolling back: %s", reason)
	if err := s.rollBack(ctx, t, f.staged, f.current, host); err != nil {
		return fmt.Errorf("%s; %w", reason, err)
	}
	s.awaitTargets(ctx, t, withSince(targets, time.Now()), f.current, trial.Wait)
	return fmt.Errorf("the network changes were rolled back and are still staged: %s", reason)
}

// publishBridges lets a guest be placed on a new bridge as soon as the task has ended.
func (s *Service) publishBridges(ctx context.Context, t *task.Task) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	if err := s.PublishBridges(ctx); err != nil {
		t.Logf("NOTE: the change is saved; the other nodes learn of this node's bridges later (%v)", err)
	}
}

func (s *Service) check(ctx context.Context, c *netconf.Config) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	began := time.Now()
	err := s.Machine.Check(ctx, c)
	return time.Since(began), err
}

// partitionFreezesGuests reports whether HA-managed guests would freeze if this node were partitioned: its own, or
// those of other nodes that have no quorum without it.
func (s *Service) partitionFreezesGuests() bool {
	local, all := s.HAGuests()
	votes, others := 0, 0
	for _, n := range s.Nodes() {
		if votes += n.Votes; n.Name != s.Node && s.Online(n.Name) {
			others += n.ActiveVotes()
		}
	}
	return local > 0 || all > 0 && 2*others <= votes
}

// runTrial runs reload, then probes until the trial decides to keep the change or roll it back. It returns the reason
// for a rollback, or "". The reload has ended or was killed when it returns.
func (s *Service) runTrial(
	ctx context.Context, t *task.Task, trial *nettrial.Trial, deadline time.Time, targets []Target,
	saved *netconf.Config, reload func(context.Context) ([]string, error),
) string {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	began, events := time.Now(), make(chan nettrial.Observation)
	wg.Go(func() {
		warnings, err := reload(ctx)
		logWarnings(t, warnings)
		// ignore early storage probes: a link can keep working for a moment after the reload
		targets := withSince(targets, time.Now().Add(s.Lease.Lease/10))
		for o := (nettrial.Observation{Reloaded: true, Err: err}); ; o.Probed = true {
			select {
			case events <- o:
			case <-ctx.Done():
				return
			}
			if o.Probed {
				wait.Sleep(ctx, s.Lease.Lease/40)
			}
			s.announce(saved) // in each round, because a link can come up late
			o.Lost = names(s.unreachable(ctx, targets))
		}
	})
	ticker := time.NewTicker(stepInterval)
	defer ticker.Stop()
	for {
		var o nettrial.Observation
		select {
		case o = <-events:
		case <-ticker.C:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return "the task was canceled"
		}
		if o.Reloaded && !o.Probed {
			t.Logf("the reload took %v", time.Since(began).Round(time.Millisecond))
		}
		deadline = s.leaseDeadline(ctx, deadline)
		o.Elapsed, o.LeaseLeft, o.Critical = time.Since(began), time.Until(deadline), s.partitionFreezesGuests()
		if v := trial.Step(o); v.Keep || v.Rollback != "" {
			return v.Rollback
		}
	}
}

// leaseDeadline asks the guard (the node's self-fencing daemon) when the node's lease expires. It returns last if the
// guard does not answer at once.
func (s *Service) leaseDeadline(ctx context.Context, last time.Time) time.Time {
	ctx, cancel := context.WithTimeout(ctx, s.Lease.Lease/40)
	defer cancel()
	asked := time.Now()
	left, err := s.LeaseRemaining(ctx)
	if err != nil {
		return last
	}
	return asked.Add(left)
}

func logWarnings(t *task.Task, warnings []string) {
	for _, w := range warnings {
		t.Logf("NOTE: %s", w)
	}
}

// commit makes the staged configuration the one for the next boot.
func (s *Service) commit(t *task.Task, f files) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, err := s.system.Read()
	if err != nil {
		return err
	}
	if now.String() != f.current.String() {
		return errConflict()
	}
	if err := s.write(s.system.File(), f.staged); err != nil {
		return err
	}
	t.Logf("the network works; saved the configuration to /etc/network/interfaces")
	if err := errors.Join(os.Remove(s.trialFile()), s.discardLocked()); err != nil {
		t.Logf("WARN: %v", err)
	}
	return nil
}

// rollBack reloads the old configuration, and cannot be canceled. host is used if the kernel's state cannot be read.
func (s *Service) rollBack(ctx context.Context, t *task.Task, tried, old *netconf.Config, host netconf.Host) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), programTimeout)
	defer cancel()
	if now, err := s.Machine.Host(ctx); err == nil {
		host = now
	}
	warnings, err := s.Machine.Reload(ctx, tried, old, host)
	if err != nil {
		// A process of the killed reload may still have held ifupdown2's lock.
		t.Logf("retrying the rollback: %v", err)
		warnings, err = s.Machine.Reload(ctx, tried, old, host)
	}
	logWarnings(t, warnings)
	s.announce(old)
	for _, bridge := range netconf.Removals(tried, old).Links {
		if taps := host.Guests[bridge]; len(taps) > 0 {
			t.Logf("WARN: %s is gone, so %s has no network; restart that guest", bridge, strings.Join(taps, ", "))
		}
	}
	// if the file stays, the agent reloads the same configuration once more at its next start
	_ = os.Remove(s.trialFile())
	if err != nil {
		return fmt.Errorf("the rollback failed too (%w); /etc/network/interfaces is unchanged, so run `ifreload -a` "+
			"on the node's console or reboot it", err)
	}
	t.Logf("restored the previous configuration")
	return nil
}

// awaitTargets logs whether the rollback has restored the connections.
func (s *Service) awaitTargets(ctx context.Context, t *task.Task, targets []Target, saved *netconf.Config,
	timeout time.Duration,
) {
	switch down := s.await(ctx, targets, timeout, func() { s.announce(saved) }); {
	case len(down) == 0:
		t.Logf("all connections work again")
	case ctx.Err() == nil:
		t.Logf("WARN: there is still no connection to %s", strings.Join(names(down), ", "))
	}
}

// Recover rolls back a change whose agent died during the trial, in a task of its own, and waits for it. It needs only
// Paths and Tasks.
func (s *Service) Recover(ctx context.Context) error {
	text, err := os.ReadFile(s.trialFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	tried, parseErr := s.system.Parse(string(text))
	saved, readErr := s.system.Read()
	if err := errors.Join(err, parseErr, readErr); err != nil {
		return fmt.Errorf("roll back an interrupted network change: %w", err)
	}
	s.mu.Lock()
	upid, err := s.startLocked(ctx, func(ctx context.Context, t *task.Task) error {
		t.Logf("WARN: the agent stopped while it applied network changes; returning to /etc/network/interfaces")
		return s.rollBack(ctx, t, tried, saved, netconf.Host{})
	})
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.Tasks.Wait(ctx, upid)
}
