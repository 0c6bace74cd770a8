package etcd

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// attemptTimeout is the time after which a proposal is resent, because one that is in flight during a leader change
	// is dropped silently. A late response to the earlier attempt still counts. Under the same leader, the time doubles
	// with each attempt, because every copy adds load to a slow disk.
	attemptTimeout = 400 * time.Millisecond
	// totalTimeout bounds a request while the member knows no leader. leaderTimeout applies while it knows one, since
	// the response may then only be waiting for a slow disk.
	totalTimeout  = 850 * time.Millisecond
	leaderTimeout = 5 * time.Second
	leaderPoll    = 50 * time.Millisecond
	retryPause    = 20 * time.Millisecond // after an attempt that failed at once
)

// Attempt is one try to commit Txn. Slot is a key that deduplicates the attempts of a transaction: an attempt succeeds
// only while that key has SlotRevision, and then writes the transaction's ID to it.
type Attempt struct {
	Slot         string
	SlotRevision int64
	ID           string
	Txn          store.Txn
}

// Outcome is the result of an [Attempt].
type Outcome struct {
	Succeeded bool
	Revision  int64 // of the store after the attempt
	// SlotRevision and SlotID are what an attempt that did not succeed found in its slot.
	SlotRevision int64
	SlotID       string
}

// Transport delivers a [Writer]'s attempts to the Raft log. It is a member, or a connection to one.
type Transport interface {
	// Attempt makes one attempt. store.ErrNoQuorum means that its outcome is unknown.
	Attempt(ctx context.Context, a Attempt) (Outcome, error)
	Quorate() bool
	// LeaderChanged returns a channel that is closed when attempts in flight may have been dropped.
	LeaderChanged() <-chan struct{}
}

// Writer commits each transaction at most once, however often it has to send it. A node uses one Writer at a time,
// because the slots are named after the node.
type Writer struct {
	ctx    context.Context //nolint:containedctx // ends when the store closes
	commit commitFunc      // sends one attempt; tests wrap it to inject faults
	idBase string          // prefix of this process' transaction ids
	nextID atomic.Uint64
	slots  chan *slot
	// timeout bounds a read or a transaction: totalTimeout, except in tests that must not depend on the machine's
	// speed.
	timeout time.Duration
	// leaderWait replaces timeout for as long as quorate reports a leader. resendInterval is the time between two
	// attempts.
	leaderWait, resendInterval time.Duration
	quorate                    func() bool
	leaderChanged              func() <-chan struct{}
}

// commitFunc sends one attempt.
type commitFunc func(ctx context.Context, a Attempt) (Outcome, error)

// NewWriter returns the writer of a node. Its transactions fail with store.ErrClosed once ctx is done. See
// [Config.Slowdown] for slowdown.
func NewWriter(ctx context.Context, node string, slowdown int, p Transport) *Writer {
	n := time.Duration(max(slowdown, 1))
	return &Writer{
		ctx: ctx, commit: p.Attempt, idBase: newIDBase(), slots: newSlots(node), quorate: p.Quorate,
		timeout: n * totalTimeout, leaderWait: n * leaderTimeout, resendInterval: n * attemptTimeout,
		leaderChanged: p.LeaderChanged,
	}
}

// slotCount is the number of transactions that one node can have in progress. Others wait for a slot.
const slotCount = 32

// slot is a key that one transaction at a time holds. Each attempt compares and writes it, so at most one attempt is
// committed, and a later attempt can recognize an earlier one.
type slot struct {
	key      string
	revision int64 // of the slot's last known write; a guess that the next attempt corrects
}

func newSlots(name string) chan *slot {
	slots := make(chan *slot, slotCount)
	for i := range slotCount {
		slots <- &slot{key: model.AppliedPrefix + name + "/" + strconv.Itoa(i)}
	}
	return slots
}

// newIDBase returns a random prefix that distinguishes this process's transaction IDs from those of earlier processes.
func newIDBase() string {
	b := make([]byte, 12)
	_, _ = rand.Read(b) // never fails: crypto/rand ends the program instead
	return hex.EncodeToString(b)
}

func (s *Writer) newID() string {
	return s.idBase + "-" + strconv.FormatUint(s.nextID.Add(1), 16)
}

// Txn implements store.Store.
func (s *Writer) Txn(ctx context.Context, t store.Txn) (int64, error) {
	if err := t.Validate(); err != nil {
		return 0, err
	}
	revision, err := s.txn(ctx, t)
	if err != nil {
		return 0, fmt.Errorf("write %s: %w", describe(t), err)
	}
	return revision, nil
}

func describe(t store.Txn) string {
	switch len(t.Then) {
	case 0:
		return "nothing"
	case 1:
		return t.Then[0].Key
	}
	return fmt.Sprintf("%s and %d more", t.Then[0].Key, len(t.Then)-1)
}

// WithRequestTimeout returns the context of one request: it ends after s.timeout, or after s.leaderWait while there is
// a leader.
func (s *Writer) WithRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, max(s.timeout, s.leaderWait))
	var check func()
	check = func() {
		if ctx.Err() != nil || !s.quorate() {
			cancel()
			return
		}
		time.AfterFunc(leaderPoll, check)
	}
	timer := time.AfterFunc(s.timeout, check)
	return ctx, func() { timer.Stop(); cancel() }
}

func (s *Writer) txn(ctx context.Context, t store.Txn) (int64, error) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	total, cancel := s.WithRequestTimeout(ctx)
	defer cancel()
	var sl *slot
	select {
	case sl = <-s.slots:
	case <-total.Done():
		return 0, s.giveUp(ctx)
	case <-s.ctx.Done():
		return 0, store.ErrClosed
	}
	defer func() { s.slots <- sl }()

	p := proposal{id: s.newID(), slot: sl}
	results := make(chan attemptResult)
	began, interval := time.Now(), s.resendInterval
	var newLeader <-chan struct{}
	next := time.NewTimer(interval)
	defer next.Stop()
	send := func() {
		p.sent++
		newLeader = s.leaderChanged()
		a, attempt := attemptResult{attempt: p.sent, expectedSlotRevision: sl.revision}, Attempt{
			Slot: sl.key, SlotRevision: sl.revision, ID: p.id, Txn: t,
		}
		if p.voiding {
			a.void, attempt.ID, attempt.Txn = true, p.voidID(), store.Txn{}
		}
		attempts.Go(func() {
			a.resp, a.err = s.commit(total, attempt)
			select {
			case results <- a:
			case <-total.Done():
			}
		})
		next.Reset(interval)
	}
	for send(); ; {
		select {
		case <-next.C:
			interval *= 2
			send()
		case <-newLeader:
			interval = s.resendInterval
			send()
		case a := <-results:
			switch revision, outcome := p.nextStep(a); outcome {
			case committed:
				return revision, nil
			case conflict:
				return 0, store.ErrConflict
			case failed:
				return 0, a.err
			case sendNow:
				send()
			case sendSoon:
				interval = s.resendInterval / 2 // nothing is in flight, so do not back off
				next.Reset(retryPause)
			case sendLater: // after the newest attempt's response is due
				next.Reset(time.Since(began) + s.resendInterval)
			case keepWaiting:
			}
		case <-total.Done():
			return 0, s.giveUp(ctx)
		case <-s.ctx.Done():
			return 0, store.ErrClosed
		}
	}
}

// proposal is a transaction with its attempts, of which several can be in flight.
type proposal struct {
	id   string
	slot *slot
	sent int // the number of the newest attempt
	// answered counts the attempts whose outcome is known.
	answered int
	// voiding is set if a condition has failed, but an earlier attempt could still arrive and commit once the condition
	// holds again. Further attempts then write only the slot, which invalidates (voids) the earlier attempt.
	voiding bool
}

func (p *proposal) voidID() string { return p.id + "-void" }

// attemptResult is the result of one attempt.
type attemptResult struct {
	attempt              int
	expectedSlotRevision int64
	void                 bool // it only writes the slot
	resp                 Outcome
	err                  error
}

type step int

const (
	committed step = iota
	conflict
	failed
	sendNow
	sendSoon
	sendLater
	keepWaiting
)

// nextStep decides how to continue after an attempt's result. An attempt that was not the first to arrive learns the
// transaction's outcome from the slot.
func (p *proposal) nextStep(a attemptResult) (revision int64, o step) {
	newest := a.attempt == p.sent
	switch {
	case a.err != nil && !isTransient(a.err):
		return 0, failed
	case a.err != nil && newest:
		return 0, sendSoon
	case a.err != nil:
		return 0, keepWaiting
	case a.resp.Succeeded && a.void:
		p.slot.revision = a.resp.Revision
		return 0, conflict
	case a.resp.Succeeded:
		p.slot.revision = a.resp.Revision
		return p.slot.revision, committed
	}
	p.answered++
	switch found := a.resp.SlotRevision; {
	case a.resp.SlotID == p.id:
		p.slot.revision = found
		return found, committed
	case a.resp.SlotID == p.voidID():
		p.slot.revision = found
		return 0, conflict
	case found == a.expectedSlotRevision && newest && (p.answered == p.sent || a.void):
		return 0, conflict
	case found == a.expectedSlotRevision && newest:
		p.voiding = true
		return 0, sendNow
	case found == a.expectedSlotRevision:
		// A newer attempt could still be committed, if a key that must be absent is deleted in the meantime. Wait for
		// its response.
		return 0, sendLater
	case a.expectedSlotRevision == p.slot.revision:
		p.slot.revision = found
		return 0, sendNow
	}
	return 0, keepWaiting
}

// pause waits briefly after an attempt that failed early. It returns an error if the request has run out of time.
func (s *Writer) pause(ctx, total context.Context) error {
	timer := time.NewTimer(retryPause)
	defer timer.Stop()
	select {
	case <-timer.C:
		if total.Err() == nil {
			return nil
		}
	case <-total.Done():
	case <-s.ctx.Done():
		return store.ErrClosed
	}
	return s.giveUp(ctx)
}

// giveUp returns the error for a request that ended without a result: the caller's context error, ErrClosed, or else
// ErrNoQuorum.
func (s *Writer) giveUp(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.ctx.Err() != nil {
		return store.ErrClosed
	}
	return store.ErrNoQuorum
}
