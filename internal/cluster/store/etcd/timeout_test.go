package etcd

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"sauh.dev/sauh/internal/cluster/store"
)

// unresponsiveKV is an etcd member without a quorum: it answers no read.
type unresponsiveKV struct{ clientv3.KV }

func (unresponsiveKV) Get(ctx context.Context, _ string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestWithoutAQuorumEveryCallFailsWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := 0
		s := &Server{
			ctx: t.Context(), timeout: totalTimeout, resend: attemptTimeout, slots: newSlots("n1"), client: &clientv3.Client{KV: unresponsiveKV{}},
			commit: func(ctx context.Context, _ etcdTxn) (*txnResponse, error) {
				attempts++
				<-ctx.Done()
				return nil, ctx.Err()
			},
		}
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
		if attempts < 2 {
			t.Errorf("%d attempts to commit, want a retry after a lost answer", attempts)
		}
	})
}
