package state

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// WriteError turns an error of the store into a message for the user.
func WriteError(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, store.ErrNoQuorum):
		return model.Errorf(model.ErrNoQuorum, "%s: no quorum: changes require a majority of the cluster's nodes to "+
			"be reachable (see `sauh cluster status`, or `sauh cluster recover --help` if most nodes are lost "+
			"for good)", what)
	case errors.Is(err, store.ErrConflict):
		return model.Errorf(model.ErrConflict, "%s: modified concurrently; check the current state and retry", what)
	}
	return fmt.Errorf("%s: %w", what, err)
}

// EditTries is how often an edit is attempted when it conflicts with other writes.
const EditTries = 5

// Read is a linearizable Get that returns a missing key as an empty value with revision 0.
func Read(ctx context.Context, st store.Store, key string) (store.KV, error) {
	kv, err := st.Get(ctx, key, store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return store.KV{Key: key}, nil
	}
	return kv, err
}

// EditKeys updates keys in one compare-and-swap transaction, and retries after a conflict. f receives their values and
// returns the new ones in the same order. nil stands for a key that is missing or is to be deleted.
func EditKeys(
	ctx context.Context, st store.Store, what string, keys []string, f func(old [][]byte) ([][]byte, error),
) error {
	for range EditTries {
		txn, old := store.Txn{}, make([][]byte, len(keys))
		for i, key := range keys {
			kv, err := Read(ctx, st, key)
			if err != nil {
				return WriteError(what, err)
			}
			old[i] = kv.Value
			txn.If = append(txn.If, store.Cond{Key: key, Revision: kv.ModRevision})
		}
		next, err := f(old)
		if err != nil {
			return err
		}
		for i, key := range keys {
			if err := limits.CheckFile(key, old[i], next[i]); err != nil {
				return err
			}
			switch {
			// with several keys, skip the unchanged ones
			case len(keys) > 1 && txn.If[i].Revision != 0 && next[i] != nil && bytes.Equal(next[i], old[i]):
			case next[i] != nil:
				txn.Then = append(txn.Then, store.Put(key, next[i]))
			case txn.If[i].Revision != 0:
				txn.Then = append(txn.Then, store.Delete(key))
			}
		}
		if len(txn.Then) == 0 {
			return nil // nothing to change
		}
		if _, err = st.Txn(ctx, txn); !errors.Is(err, store.ErrConflict) {
			return WriteError(what, err)
		}
	}
	return WriteError(what, store.ErrConflict)
}

// EditFiles is [EditKeys] for configuration files by their paths. f changes the map in place; nil deletes a file.
func EditFiles(
	ctx context.Context, st store.Store, what string, paths []string, f func(map[string][]byte) error,
) error {
	keys := make([]string, len(paths))
	for i, path := range paths {
		keys[i] = model.ConfigPrefix + path
	}
	return EditKeys(ctx, st, what, keys, func(old [][]byte) ([][]byte, error) {
		files := map[string][]byte{}
		for i, path := range paths {
			files[path] = old[i]
		}
		err := f(files)
		next := make([][]byte, len(paths))
		for i, path := range paths {
			next[i] = files[path]
		}
		return next, err
	})
}

// EditFile changes one configuration file. A file that becomes empty is kept.
func EditFile(ctx context.Context, st store.Store, what, key string, f func(old []byte) ([]byte, error)) error {
	return EditRecord(ctx, st, what, key, func(old []byte) ([]byte, error) {
		next, err := f(old)
		if next == nil {
			next = []byte{}
		}
		if _, id, isGuest := model.ParseGuestConfigKey(key); isGuest && err == nil && len(next) > len(old) {
			err = CheckGuestSize(id, next)
		}
		return next, err
	})
}

// MaxGuestBytes limits a guest's configuration, because every node keeps up to about two thousand revisions of a
// frequently changed file in memory. A snapshot adds about a kilobyte.
const MaxGuestBytes = 128 << 10

// CheckGuestSize rejects a guest configuration that is larger than MaxGuestBytes.
func CheckGuestSize(id model.VMID, file []byte) error {
	if len(file) <= MaxGuestBytes {
		return nil
	}
	return model.Errorf(model.ErrInvalid, "the configuration of guest %s would be %d KiB including snapshots, "+
		"over the limit of %d KiB; delete snapshots, or shorten descriptions and keys", id, len(file)>>10,
		MaxGuestBytes>>10)
}

// CheckGuestFile applies the limits to a whole file before it is parsed, which is slow for a file far beyond them.
func CheckGuestFile(node string, id model.VMID, old, next []byte) error {
	if len(next) > len(old) {
		if err := CheckGuestSize(id, next); err != nil {
			return err
		}
	}
	if err := limits.CheckFile(model.GuestConfigKey(node, id), old, next); err != nil {
		return err
	}
	return limits.CheckSizes(old, next, guestSizes)
}

// EditRecord changes one record; nil deletes it.
func EditRecord(ctx context.Context, st store.Store, what, key string, f func(old []byte) ([]byte, error)) error {
	return EditKeys(ctx, st, what, []string{key}, func(old [][]byte) ([][]byte, error) {
		next, err := f(old[0])
		return [][]byte{next}, err
	})
}

// AwaitCached waits until the store cache has the latest write to key, so that the client can read its own write.
func AwaitCached(ctx context.Context, st store.Store, cache *storecache.Cache, key string) error {
	_, revision, err := st.List(ctx, key, store.Linearizable)
	if err != nil {
		return WriteError("read back "+strings.TrimPrefix(key, model.ConfigPrefix), err)
	}
	return cache.Await(ctx, revision)
}

// RetryNoQuorum repeats f while it reports that there is no quorum, for at most limit.
func RetryNoQuorum(ctx context.Context, limit time.Duration, f func() error) error {
	deadline := time.Now().Add(limit)
	for {
		err := f()
		if !errors.Is(err, store.ErrNoQuorum) || time.Now().After(deadline) || ctx.Err() != nil {
			return err
		}
		wait.Sleep(ctx, 100*time.Millisecond)
	}
}

// MustJSON encodes a value that cannot fail to encode.
func MustJSON(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic("encode record: " + err.Error())
	}
	return data
}

// SleepAfterAttempt pauses a loop for twice as long as its last attempt took, within the given limits. On an overloaded
// node, attempts that time out and are repeated at once would keep each other from ever succeeding.
func SleepAfterAttempt(ctx context.Context, began time.Time, least, most time.Duration) {
	wait.Sleep(ctx, max(least, min(2*time.Since(began), most)))
}

// QuorumTimeout is how long a write that completes a long operation waits for quorum to return.
const QuorumTimeout = 40 * time.Second
