// Package nettrial decides whether a node keeps a new network configuration or rolls it back. It has no clock and does
// no I/O: the caller reloads, checks connectivity with probes, and reports what it sees to [Trial.Step].
//
// A node may run HA-managed guests only while it holds a lease, which it renews in the store (the cluster's etcd). When
// the lease runs out, the guard (the node's self-fencing daemon) freezes those guests.
//
// Invariant: if HA-managed guests depend on the node, the rollback begins early enough to restore the old configuration
// and to renew the lease before the guard freezes them. A node that keeps renewing over its other network can wait
// longer.
package nettrial

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// MaxWait covers the spanning tree's 50 s of convergence, twice.
	MaxWait = 2 * time.Minute
	// minReload is the lowest estimate for a reload. It allows for the work in the kernel, which a syntax check does
	// not do.
	minReload = time.Second
	// minReloadTimeout is how long a reload may take in any case, unless the lease runs out. A DHCP client needs
	// seconds.
	minReloadTimeout = 20 * time.Second
)

// Conditions describe the node before the change.
type Conditions struct {
	Lease lease.Params
	// LeaseLeft is the remaining time of the node's lease, less lease.Params.WatchdogSpread; 0 or less if it has none.
	LeaseLeft time.Duration
	// CheckTook is how long ifupdown2's syntax check took, which predicts the duration of a reload.
	CheckTook time.Duration
	// Wait is how long the user wants to wait for the network after the reload; 0 is one lease.
	Wait time.Duration
	// Critical means that HA-managed guests depend on this node's lease or on its vote.
	Critical bool
}

// Observation is the caller's view at one point in time.
type Observation struct {
	// Elapsed counts from the start of the reload.
	Elapsed   time.Duration
	LeaseLeft time.Duration
	Critical  bool
	// Reloaded is set once the reload has ended, and Err if it failed.
	Reloaded bool
	Err      error
	// Probed is set if a round of probes has just ended. Lost names the targets that responded before the change, but
	// not in this round.
	Probed bool
	Lost   []string
}

// Verdict is the result of a step. The zero value means to continue.
type Verdict struct {
	Keep bool
	// Rollback is the reason for a rollback.
	Rollback string
}

// Trial is the state of one change.
type Trial struct {
	// Wait is how long the network may take to work after the reload.
	Wait time.Duration
	// Reserve is the part of the lease that a rollback needs.
	Reserve time.Duration
	// Bounded means that the lease limits the trial even if no HA-managed guest depends on it.
	Bounded bool

	params        lease.Params
	leased        bool
	reloadTimeout time.Duration
	reloaded      bool
	reloadedAt    time.Duration
	// goodRounds counts the latest rounds in a row without a loss; the first of them ended at goodSince.
	goodRounds int
	goodSince  time.Duration
	stable     bool
	lost       []string
}

// New plans a trial. It returns model.ErrUnavailable if a rollback could be too late for HA-managed guests.
func New(c Conditions) (*Trial, error) {
	reload := max(c.CheckTook*3/2, minReload)
	t := &Trial{
		Wait: cmp.Or(c.Wait, c.Lease.Lease), params: c.Lease, leased: c.LeaseLeft > c.Lease.FreezeMargin,
		// After the rollback's reload, links and the store's connections must recover, and a renewal must succeed.
		Reserve: c.Lease.FreezeMargin + reload + max(2*c.Lease.Renew, c.Lease.Lease/4),
	}
	t.reloadTimeout = max(t.Wait, 5*reload, minReloadTimeout)
	fits := c.LeaseLeft > t.Reserve+reload
	if t.leased && c.Critical && !fits {
		return nil, model.Errorf(model.ErrUnavailable, "a reload and a rollback would need %v, but the node's lease "+
			"ends in %v; retry when the node is less busy, or first move its HA-managed guests away with "+
			"`sauh node drain`",
			round(t.Reserve+reload), round(c.LeaseLeft))
	}
	t.Bounded = t.leased && fits && c.Wait == 0
	return t, nil
}

func round(d time.Duration) time.Duration { return d.Round(100 * time.Millisecond) }

// Step returns the verdict. Call it after every event, and at least ten times per second.
func (t *Trial) Step(o Observation) Verdict {
	t.record(o)
	// A renewal that was sent after the reload shows that the store works with the new configuration.
	renewed := !t.leased || o.Elapsed+o.LeaseLeft > t.reloadedAt+t.params.Lease
	switch {
	case o.Err != nil:
		return Verdict{Rollback: "the reload failed: " + o.Err.Error()}
	case t.stable && renewed:
		return Verdict{Keep: true}
	case t.leased && (t.Bounded || o.Critical) && o.LeaseLeft <= t.Reserve:
		return Verdict{
			Rollback: fmt.Sprintf("%s, and the node's lease had only %v left", t.failureReason(), round(o.LeaseLeft)),
		}
	case !t.reloaded && o.Elapsed >= t.reloadTimeout,
		t.reloaded && t.overdue(o.Elapsed-t.reloadedAt):
		return Verdict{Rollback: fmt.Sprintf("%s after %v", t.failureReason(), round(o.Elapsed))}
	}
	return Verdict{}
}

// overdue reports whether the wait for the network is over. If the last probes succeeded, it allows another half lease
// to confirm that the network is stable.
func (t *Trial) overdue(waited time.Duration) bool {
	return waited >= t.Wait && len(t.lost) > 0 || waited >= t.Wait+t.params.Lease/2
}

func (t *Trial) record(o Observation) {
	if o.Reloaded && !t.reloaded {
		t.reloaded, t.reloadedAt = true, o.Elapsed
	}
	if !o.Probed || !t.reloaded {
		return
	}
	if t.lost = o.Lost; len(o.Lost) > 0 {
		t.goodRounds, t.stable = 0, false
		return
	}
	if t.goodRounds++; t.goodRounds == 1 {
		t.goodSince = o.Elapsed
	}
	// A link can work for a moment before a bond or a switch takes it down.
	t.stable = o.Elapsed-t.goodSince >= t.params.Lease/10
}

func (t *Trial) failureReason() string {
	switch {
	case !t.reloaded:
		return "the reload had not finished"
	case len(t.lost) > 0:
		return "there was no connection to " + strings.Join(t.lost, ", ")
	case t.goodRounds == 0:
		return "the connections were not confirmed"
	}
	return "the node could not renew its lease"
}
