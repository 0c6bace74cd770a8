package etcd

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	servererrors "go.etcd.io/etcd/server/v3/etcdserver/errors"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// attemptTimeout is the time after which a proposal is sent again: one that is in flight while the leader changes
	// is dropped without an answer. The earlier attempt's answer still counts when it comes. Under one leader the time
	// doubles with each attempt, because every copy adds to the load of a slow disk.
	attemptTimeout = 400 * time.Millisecond
	// totalTimeout bounds a request of a member that knows no leader, and leaderTimeout that of one that does: there
	// the answer may only be waiting for a slow disk.
	totalTimeout  = 850 * time.Millisecond
	leaderTimeout = 5 * time.Second
	leaderPoll    = 50 * time.Millisecond
	retryPause    = 20 * time.Millisecond // after an attempt that failed at once
)

// slotCount is the number of transactions that one member has under way at a time; others wait their turn.
const slotCount = 32

// slot is a key that each transaction of one writer at a time compares and
// writes, so that of all its attempts one at most can be committed, and so that a later attempt
// recognises an earlier one.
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

// newIDBase makes the transaction ids of this process differ from those of the member's earlier lives.
func newIDBase() string {
	b := make([]byte, 12)
	_, _ = rand.Read(b) // never fails: crypto/rand ends the program instead
	return hex.EncodeToString(b)
}

func (s *Server) newID() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nextID++
	return s.idBase + "-" + strconv.FormatUint(s.nextID, 16)
}

// Txn implements store.Store.
func (s *Server) Txn(ctx context.Context, t store.Txn) (int64, error) {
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

// bounded returns the context of one request: it ends after s.timeout, or after s.leaderWait while there is a leader.
func (s *Server) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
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

func (s *Server) txn(ctx context.Context, t store.Txn) (int64, error) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	total, cancel := s.bounded(ctx)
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
	answers := make(chan answer)
	began, interval := time.Now(), s.resend
	var newLeader <-chan struct{}
	next := time.NewTimer(interval)
	defer next.Stop()
	send := func() {
		p.sent++
		newLeader = s.leaderChanged()
		a, et := answer{attempt: p.sent, compared: sl.revision}, buildTxn(sl, p.id, t)
		attempts.Go(func() {
			a.resp, a.err = s.commit(total, et)
			select {
			case answers <- a:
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
			interval = s.resend
			send()
		case a := <-answers:
			switch revision, outcome := p.judge(a); outcome {
			case committed:
				return revision, nil
			case conflict:
				return 0, store.ErrConflict
			case failed:
				return 0, translate(a.err)
			case sendNow:
				send()
			case sendSoon:
				interval = s.resend / 2 // nothing is in flight, so do not back off
				next.Reset(retryPause)
			case sendLater: // after the newest attempt's answer is due
				next.Reset(time.Since(began) + s.resend)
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
}

// answer is what came of one attempt.
type answer struct {
	attempt  int
	compared int64 // the slot's revision that the attempt demanded
	resp     *txnResponse
	err      error
}

type outcome int

const (
	committed outcome = iota
	conflict
	failed
	sendNow
	sendSoon
	sendLater
	keepWaiting
)

// judge decides what follows from an answer. An attempt that is not the first to arrive learns from the slot what
// became of the transaction.
func (p *proposal) judge(a answer) (revision int64, o outcome) {
	newest := a.attempt == p.sent
	switch {
	case a.err != nil && !isTransient(a.err):
		return 0, failed
	case a.err != nil && newest:
		return 0, sendSoon
	case a.err != nil:
		return 0, keepWaiting
	case a.resp.Succeeded:
		p.slot.revision = a.resp.Header.Revision
		return p.slot.revision, committed
	}
	var found int64
	if kvs := a.resp.Responses[0].GetResponseRange().Kvs; len(kvs) > 0 {
		if found = kvs[0].ModRevision; string(kvs[0].Value) == p.id {
			p.slot.revision = found
			return found, committed
		}
	}
	switch {
	case found == a.compared && newest:
		return 0, conflict
	case found == a.compared:
		// A newer attempt could still be committed, if a key that must be absent is deleted meanwhile. Only its answer
		// can tell.
		return 0, sendLater
	case a.compared == p.slot.revision:
		p.slot.revision = found
		return 0, sendNow
	}
	return 0, keepWaiting
}

// etcdTxn is one attempt in etcd's terms.
type etcdTxn struct {
	conds []clientv3.Cmp
	then  []clientv3.Op
	slot  string
}

func buildTxn(sl *slot, id string, t store.Txn) etcdTxn {
	et := etcdTxn{slot: sl.key}
	et.conds = append(et.conds, clientv3.Compare(clientv3.ModRevision(sl.key), "=", sl.revision))
	for _, c := range t.If {
		et.conds = append(et.conds, clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.Revision))
	}
	et.then = append(et.then, clientv3.OpPut(sl.key, id))
	for _, op := range t.Then {
		if op.Delete {
			et.then = append(et.then, clientv3.OpDelete(op.Key))
		} else {
			et.then = append(et.then, clientv3.OpPut(op.Key, string(op.Value)))
		}
	}
	return et
}

type txnResponse = clientv3.TxnResponse

// commitFunc sends one attempt.
type commitFunc func(ctx context.Context, t etcdTxn) (*txnResponse, error)

func (s *Server) commitOnce(ctx context.Context, t etcdTxn) (*txnResponse, error) {
	return s.client.KV.Txn(ctx).If(t.conds...).Then(t.then...).Else(clientv3.OpGet(t.slot)).Commit()
}

// pause waits a little after an attempt that failed early, and ends the retries when it is time.
func (s *Server) pause(ctx, total context.Context) error {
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

// giveUp tells the caller's own deadline from ours.
func (s *Server) giveUp(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.ctx.Err() != nil {
		return store.ErrClosed
	}
	return store.ErrNoQuorum
}

// isTransient: another attempt can succeed.
func isTransient(err error) bool {
	for _, e := range []error{
		context.DeadlineExceeded, context.Canceled,
		rpctypes.ErrNoLeader, rpctypes.ErrLeaderChanged, rpctypes.ErrNotLeader, rpctypes.ErrTimeout,
		rpctypes.ErrTimeoutDueToLeaderFail, rpctypes.ErrTimeoutDueToConnectionLost, rpctypes.ErrTimeoutWaitAppliedIndex,
		rpctypes.ErrTooManyRequests, rpctypes.ErrUnhealthy,
	} {
		if errors.Is(clientError(err), e) {
			return true
		}
	}
	return errors.Is(err, servererrors.ErrLeaderChanged)
}

// clientError brings an error of an in-process call into the form that rpctypes' values have.
func clientError(err error) error {
	var ee rpctypes.EtcdError
	if errors.As(err, &ee) {
		return err
	}
	return rpctypes.Error(err)
}

// translate maps errors for good to the contract's.
func translate(err error) error {
	switch e := clientError(err); {
	case errors.Is(e, rpctypes.ErrCompacted):
		return store.ErrCompacted
	case errors.Is(e, rpctypes.ErrStopped), errors.Is(err, servererrors.ErrStopped):
		return store.ErrClosed
	case errors.Is(e, rpctypes.ErrRequestTooLarge):
		return model.Invalidf("txn", "the total size of the values exceeds %d bytes", maxRequestBytes)
	case errors.Is(e, rpctypes.ErrTooManyOps):
		return model.Invalidf("txn", "more than %d operations", maxTxnOps-1)
	}
	return err
}

// kvOf converts etcd's key to the store's.
func kvOf(kv *mvccpb.KeyValue) store.KV {
	return store.KV{Key: string(kv.Key), Value: bytes.Clone(kv.Value), CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision}
}
