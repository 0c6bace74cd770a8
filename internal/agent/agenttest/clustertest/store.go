package clustertest

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/store"
)

// anyNode stands for a node's own directory in the stored storage.cfg.
const anyNode = "/this-node"

// nodeStore is a node's view of the store. Real nodes have different files at the one path that storage.cfg gives a
// local storage. These nodes share a file system, so each sees another path instead.
type nodeStore struct {
	*agenttest.Store
	root string
}

func replaceIn(key string, value []byte, from, to string) []byte {
	if !strings.HasSuffix(key, "storage.cfg") {
		return value
	}
	return bytes.ReplaceAll(value, []byte(from), []byte(to))
}

func (s nodeStore) Get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	kv, err := s.Store.Get(ctx, key, r)
	kv.Value = replaceIn(key, kv.Value, anyNode, s.root)
	return kv, err
}

func (s nodeStore) List(ctx context.Context, prefix string, r store.Read) ([]store.KV, int64, error) {
	all, revision, err := s.Store.List(ctx, prefix, r)
	for i, kv := range all {
		all[i].Value = replaceIn(kv.Key, kv.Value, anyNode, s.root)
	}
	return all, revision, err
}

func (s nodeStore) Txn(ctx context.Context, t store.Txn) (int64, error) {
	t.Then = slices.Clone(t.Then)
	for i, op := range t.Then {
		t.Then[i].Value = replaceIn(op.Key, op.Value, s.root, anyNode)
	}
	return s.Store.Txn(ctx, t)
}

func (s nodeStore) Watch(ctx context.Context, prefix string, from int64) <-chan store.Batch {
	in, out := s.Store.Watch(ctx, prefix, from), make(chan store.Batch, 1)
	go func() {
		defer close(out)
		for batch := range in {
			batch.Events = slices.Clone(batch.Events)
			for i, e := range batch.Events {
				batch.Events[i].Value = replaceIn(e.Key, e.Value, anyNode, s.root)
			}
			select {
			case out <- batch:
			case <-ctx.Done():
			}
		}
	}()
	return out
}
