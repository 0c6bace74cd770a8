// Package arbiter decides when replication may use a guest's disks.
//
// The guest's lock orders operations, but a sync (one run of a replication job) holds it only while it takes its
// snapshot, and a backup lets syncs run while it holds the lock. The arbiter covers the rest of a sync. That may
// include a view: a point-in-time image of the disks, which adds nodes to QEMU's block graph. Invariants: operations
// take precedence over syncs, and no sync runs between [Disks.Exclusive] and its release.
//
// It sends no commands to QEMU; vm/block does.
package arbiter

import (
	"context"
	"errors"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// The causes with which a sync is interrupted.
var (
	ErrWanted = errors.New("another operation needs the guest; its disks will be synced afterwards")
	ErrFull   = errors.New("the guest's storage is full, and a sync needs space for blocks that the guest overwrites " +
		"meanwhile; free up space")
)

const (
	// syncTimeout is how long an interrupted sync may take to end.
	syncTimeout = time.Minute
	// viewTimeout is how long an operation waits for the removal of a view. After that it proceeds, and QEMU refuses
	// any command that conflicts with the view.
	viewTimeout = 10 * time.Second
)

// Guests has the arbiters of a node's guests. The zero value is ready to use.
type Guests struct{ all sync.Map }

// Of returns the arbiter of a guest.
func (g *Guests) Of(id model.VMID) *Disks {
	d, _ := g.all.LoadOrStore(id, &Disks{id: id})
	return d.(*Disks)
}

// Disks is the arbiter of one guest's disks.
type Disks struct {
	id model.VMID

	mu sync.Mutex
	// sync is the running sync, and view the part of it that has nodes in QEMU's block graph.
	sync, view *activity
	exclusive  int
	shared     bool
	clean      bool
}

type activity struct {
	interrupt context.CancelCauseFunc
	done      chan struct{}
}

// Exclusive interrupts the running sync, waits for its end, and lets no other start until release is called. The
// caller holds the guest's lock. Calls may nest. Errors: model.ErrBusy.
func (d *Disks) Exclusive(ctx context.Context) (release func(), err error) {
	d.mu.Lock()
	d.exclusive++
	running := d.sync
	d.mu.Unlock()
	release = sync.OnceFunc(func() { d.withLock(func() { d.exclusive-- }) })
	if running == nil {
		return release, nil
	}
	running.interrupt(ErrWanted)
	select {
	case <-running.done:
		return release, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(syncTimeout):
		err = model.Errorf(model.ErrBusy, "the interrupted sync of guest %s has not ended yet; retry later", d.id)
	}
	release()
	return nil, err
}

// Share runs begin exclusively. If that succeeds, syncs run without the guest's lock, which the caller holds, until
// Unshare.
func (d *Disks) Share(ctx context.Context, begin func() error) error {
	release, err := d.Exclusive(ctx)
	if err != nil {
		return err
	}
	defer release()
	err = begin()
	d.withLock(func() { d.shared = err == nil })
	return err
}

// Unshare undoes Share, and runs end after the last sync. It also runs end if that sync hangs.
func (d *Disks) Unshare(ctx context.Context, end func() error) error {
	d.withLock(func() { d.shared = false })
	if release, err := d.Exclusive(ctx); err == nil {
		defer release()
	}
	return end()
}

// Shared reports whether a sync may run without the guest's lock.
func (d *Disks) Shared() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.shared
}

// BeginSync records a sync until done is called. One runs at a time. Errors: ErrWanted.
func (d *Disks) BeginSync(interrupt context.CancelCauseFunc) (done func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.exclusive > 0 {
		return nil, ErrWanted
	}
	u := &activity{interrupt, make(chan struct{})}
	d.sync = u
	return func() {
		d.withLock(func() { d.sync = nil })
		close(u.done)
	}, nil
}

// BeginView records that a sync changes QEMU's block graph, until done reports whether it has restored it. The caller
// holds the guest's lock, unless the disks are shared.
func (d *Disks) BeginView(interrupt context.CancelCauseFunc) (done func(clean bool)) {
	u := &activity{interrupt, make(chan struct{})}
	d.withLock(func() { d.view = u })
	return func(clean bool) {
		d.withLock(func() { d.view, d.clean = nil, clean })
		close(u.done)
	}
}

// Clean reports whether QEMU is known to have no view left over from a restart of the agent (the per-node daemon) or a
// failed sync.
func (d *Disks) Clean() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.clean
}

// SetClean records the result of removing leftover views.
func (d *Disks) SetClean(clean bool) { d.withLock(func() { d.clean = clean }) }

// EndView interrupts a sync that has a view, and waits until the view is removed. Every operation that locks a guest
// must call it.
func (g *Guests) EndView(id model.VMID) {
	if view := g.Of(id).interruptView(ErrWanted); view != nil {
		select {
		case <-view.done:
		case <-time.After(viewTimeout):
		}
	}
}

// OutOfSpace interrupts a sync whose view takes the space that the guest needs. It does not wait.
func (g *Guests) OutOfSpace(id model.VMID) { g.Of(id).interruptView(ErrFull) }

func (d *Disks) interruptView(cause error) *activity {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.view != nil {
		d.view.interrupt(cause)
	}
	return d.view
}

func (d *Disks) withLock(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}
