package etcd

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"sauh.dev/sauh/internal/cluster/store"
)

// unresponsiveKV is an etcd member without quorum, which never responds to a read.
type unresponsiveKV struct{ clientv3.KV }

func (unresponsiveKV) Get(ctx context.Context, _ string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestWithoutAQuorumEveryCallFailsWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int32
		s := &Server{client: &clientv3.Client{KV: unresponsiveKV{}}, Writer: &Writer{
			leaderChanged: func() <-chan struct{} { return nil },
			ctx:           t.Context(), timeout: totalTimeout, resendInterval: attemptTimeout,
			leaderWait: leaderTimeout,
			quorate:    func() bool { return false }, slots: newSlots("n1"),
			commit: func(ctx context.Context, _ Attempt) (Outcome, error) {
				attempts.Add(1)
				<-ctx.Done()
				return Outcome{}, ctx.Err()
			},
		}}
		for name, call := range map[string]func() error{
			"Get":  func() error { _, err := s.Get(t.Context(), "k", store.Linearizable); return err },
			"List": func() error { _, _, err := s.List(t.Context(), "k", store.Linearizable); return err },
			"Txn":  func() error { _, err := s.Txn(t.Context(), store.Txn{If: []store.Cond{{Key: "k"}}}); return err },
		} {
			start := time.Now()
			if err := call(); !errors.Is(err, store.ErrNoQuorum) || time.Since(start) > time.Second {
				t.Errorf("%s: error %v after %v, want ErrNoQuorum within a second", name, err, time.Since(start))
			}
		}
		if attempts.Load() < 2 {
			t.Errorf("%d attempts to commit, want a retry after a lost response", attempts.Load())
		}
	})
}

// slowServer is a member with a leader whose disk takes delay for each request. answer gets the attempt's number.
func slowServer(t *testing.T, delay time.Duration, answer func(attempt int32) Outcome) *Server {
	var attempts atomic.Int32
	return &Server{client: &clientv3.Client{KV: slowKV{delay: delay}}, Writer: &Writer{
		leaderChanged: func() <-chan struct{} { return nil },
		ctx:           t.Context(), timeout: totalTimeout, resendInterval: attemptTimeout, leaderWait: leaderTimeout,
		slots:   newSlots("n1"),
		quorate: func() bool { return true },
		commit: func(ctx context.Context, _ Attempt) (Outcome, error) {
			attempt := attempts.Add(1)
			select {
			case <-time.After(delay):
				return answer(attempt), nil
			case <-ctx.Done():
				return Outcome{}, ctx.Err()
			}
		},
	}}
}

type slowKV struct {
	clientv3.KV
	delay time.Duration
}

func (kv slowKV) Get(ctx context.Context, _ string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	select {
	case <-time.After(kv.delay):
		return &clientv3.GetResponse{}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func committedAt(revision int64) Outcome {
	return Outcome{Succeeded: true, Revision: revision}
}

func compareFailed() Outcome { return Outcome{} }

func TestLateResponseCountsWhileThereIsALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		txn := store.Txn{If: []store.Cond{{Key: "k"}}}
		for _, delay := range []time.Duration{500 * time.Millisecond, 3 * time.Second} {
			s := slowServer(t, delay, func(int32) Outcome { return committedAt(7) })
			start := time.Now()
			if revision, err := s.Txn(t.Context(), txn); revision != 7 || err != nil || time.Since(start) != delay {
				t.Errorf("commits take %v: revision %d, error %v after %v", delay, revision, err, time.Since(start))
			}
			if _, err := s.Get(t.Context(), "k", store.Linearizable); !errors.Is(err, store.ErrNotFound) {
				t.Errorf("reads take %v: error %v", delay, err)
			}
			s = slowServer(t, min(delay, 2*time.Second), func(int32) Outcome { return compareFailed() })
			if _, err := s.Txn(t.Context(), txn); !errors.Is(err, store.ErrConflict) {
				t.Errorf("commits take %v: error %v, want ErrConflict", delay, err)
			}
		}
		start := time.Now()
		_, err := slowServer(t, time.Hour, nil).Txn(t.Context(), txn)
		if !errors.Is(err, store.ErrNoQuorum) || time.Since(start) != leaderTimeout {
			t.Errorf("no response: error %v after %v", err, time.Since(start))
		}
	})
}

func TestAConflictIsNotReportedWhileANewerAttemptCanBeCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := slowServer(t, 500*time.Millisecond, func(attempt int32) Outcome {
			if attempt == 1 {
				return compareFailed()
			}
			return committedAt(7)
		})
		if revision, err := s.Txn(t.Context(), store.Txn{If: []store.Cond{{Key: "k"}}}); revision != 7 || err != nil {
			t.Errorf("revision %d, error %v", revision, err)
		}
	})
}

func TestRetriesBackOffOnSlowDiskAndResendToNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := slowServer(t, time.Hour, nil)
		start, commit, elected := time.Now(), s.commit, make(chan struct{})
		sent := make(chan time.Duration, 20)
		s.commit = func(ctx context.Context, txn Attempt) (Outcome, error) {
			sent <- time.Since(start)
			return commit(ctx, txn)
		}
		s.leaderChanged = func() <-chan struct{} { return elected }
		time.AfterFunc(4500*time.Millisecond, func() { elected <- struct{}{} })
		if _, err := s.Txn(t.Context(), store.Txn{If: []store.Cond{{Key: "k"}}}); !errors.Is(err, store.ErrNoQuorum) {
			t.Fatal(err)
		}
		close(sent)
		var got []int64
		for at := range sent {
			got = append(got, at.Milliseconds())
		}
		if want := []int64{0, 400, 1200, 2800, 4500, 4900}; !slices.Equal(got, want) {
			t.Errorf("attempts were sent after %v ms, want %v", got, want)
		}
	})
}

func TestALateConflictIsReportedAlthoughTheNewerAttemptWasDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := slowServer(t, 500*time.Millisecond, func(int32) Outcome { return compareFailed() })
		var attempts atomic.Int32
		commit := s.commit
		s.commit = func(ctx context.Context, txn Attempt) (Outcome, error) {
			if attempts.Add(1) == 2 {
				<-ctx.Done()
				return Outcome{}, ctx.Err()
			}
			return commit(ctx, txn)
		}
		if _, err := s.Txn(t.Context(), store.Txn{If: []store.Cond{{Key: "k"}}}); !errors.Is(err, store.ErrConflict) {
			t.Errorf("error %v, want ErrConflict", err)
		}
	})
}
