package etcd

import (
	"bytes"
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	servererrors "go.etcd.io/etcd/server/v3/etcdserver/errors"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// Attempt implements [Transport].
func (s *Server) Attempt(ctx context.Context, a Attempt) (Outcome, error) {
	conds := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(a.Slot), "=", a.SlotRevision)}
	for _, c := range a.Txn.If {
		conds = append(conds, clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.Revision))
	}
	then := []clientv3.Op{clientv3.OpPut(a.Slot, a.ID)}
	for _, op := range a.Txn.Then {
		if op.Delete {
			then = append(then, clientv3.OpDelete(op.Key))
		} else {
			then = append(then, clientv3.OpPut(op.Key, string(op.Value)))
		}
	}
	resp, err := s.client.KV.Txn(ctx).If(conds...).Then(then...).Else(clientv3.OpGet(a.Slot)).Commit()
	if isTransient(err) {
		return Outcome{}, store.ErrNoQuorum
	}
	if errors.Is(clientError(err), rpctypes.ErrNoSpace) {
		return s.outcomeAtQuota(ctx, a)
	}
	if err != nil {
		return Outcome{}, translate(err)
	}
	out := Outcome{Succeeded: resp.Succeeded, Revision: resp.Header.Revision}
	if !resp.Succeeded {
		if kvs := resp.Responses[0].GetResponseRange().Kvs; len(kvs) > 0 {
			out.SlotRevision, out.SlotID = kvs[0].ModRevision, string(kvs[0].Value)
		}
	}
	return out, nil
}

// LeaderChanged implements [Transport].
func (s *Server) LeaderChanged() <-chan struct{} { return s.etcd.Server.LeaderChangedNotify() }

// isTransient reports whether another attempt can succeed.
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
	return errors.Is(err, servererrors.ErrLeaderChanged) || errors.Is(err, store.ErrNoQuorum)
}

// clientError converts the error of an in-process call so that it can be compared with those of rpctypes.
func clientError(err error) error {
	if _, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return err
	}
	return rpctypes.Error(err)
}

// translate maps permanent errors to those of package store.
func translate(err error) error {
	switch e := clientError(err); {
	case errors.Is(e, rpctypes.ErrCompacted):
		return store.ErrCompacted
	case errors.Is(e, rpctypes.ErrStopped), errors.Is(err, servererrors.ErrStopped):
		return store.ErrClosed
	case errors.Is(e, rpctypes.ErrRequestTooLarge):
		return model.Invalidf("txn", "one change to the configuration store is limited to %d KiB; remove entries "+
			"that are no longer needed from the file", maxRequestBytes>>10)
	case errors.Is(e, rpctypes.ErrTooManyOps):
		return model.Invalidf("txn", "more than %d operations", maxTxnOps-1)
	}
	return err
}

// kvOf converts etcd's key to the store's.
func kvOf(kv *mvccpb.KeyValue) store.KV {
	return store.KV{
		Key: string(kv.Key), Value: bytes.Clone(kv.Value), CreateRevision: kv.CreateRevision,
		ModRevision: kv.ModRevision,
	}
}
