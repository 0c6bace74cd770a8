package storecache

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"strings"

	"sauh.dev/sauh/internal/cluster/store"
)

// Snapshot is an immutable view of the store at one revision. The zero value is empty, at revision 0.
type Snapshot struct {
	log     *slog.Logger
	rev     int64
	changed int64
	all     table
}

// Revision returns the store revision of the snapshot.
func (s Snapshot) Revision() int64 { return s.rev }

// Changed returns the revision of the last change that wakes subscribers. Snapshots with the same value differ only in
// routine keys, such as renewals and measurements.
func (s Snapshot) Changed() int64 { return s.changed }

// Get returns a key as it is in the snapshot.
func (s Snapshot) Get(key string) (store.KV, bool) {
	if e := s.all.get(key); e != nil {
		return e.kv, true
	}
	return store.KV{}, false
}

// All yields the keys that begin with prefix, in order.
func (s Snapshot) All(prefix string) iter.Seq[store.KV] {
	return func(yield func(store.KV) bool) {
		for e := range s.all.from(prefix) {
			if !yield(e.kv) {
				return
			}
		}
	}
}

// Dirs yields, in key order, each name for which there is a key below prefix + name + "/". It does not visit those
// keys.
func (s Snapshot) Dirs(prefix string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for at := s.all.seek(prefix); at.within(prefix); {
			name, _, isDir := strings.Cut(at.entry().kv.Key[len(prefix):], "/")
			if !isDir {
				at.next()
				continue
			}
			if !yield(name) {
				return
			}
			at = s.all.seek(prefix + name + string('/'+1))
		}
	}
}

// Changes yields, in order, the keys with prefix that were written or deleted between an earlier snapshot and s. The
// zero Snapshot is earlier than all. It skips the parts that the two share, so its cost follows the number of changes.
func (s Snapshot) Changes(since Snapshot, prefix string) iter.Seq[store.Event] {
	return func(yield func(store.Event) bool) {
		for was, is := since.all.seek(prefix), s.all.seek(prefix); was.within(prefix) || is.within(prefix); {
			var e store.Event
			switch {
			case was.sameChunk(is):
				was.nextChunk()
				is.nextChunk()
				continue
			case !is.within(prefix) || was.within(prefix) && was.entry().kv.Key < is.entry().kv.Key:
				e = store.Event{Key: was.entry().kv.Key, ModRevision: s.rev, Deleted: true}
				was.next()
			case !was.within(prefix) || was.entry().kv.Key > is.entry().kv.Key:
				e = store.Event{KV: is.entry().kv}
				is.next()
			default:
				before, now := was.entry(), is.entry()
				was.next()
				is.next()
				if before.kv.ModRevision == now.kv.ModRevision {
					continue
				}
				e = store.Event{KV: now.kv}
			}
			if !yield(e) {
				return
			}
		}
	}
}

// Record is a decoded value with its revision, for use in a transaction. Revision 0 means that the key does not exist.
type Record[T any] struct {
	Value    T
	Revision int64
}

// Decode returns a key's value as decoded by parse. A missing key gives the zero Record and no error. The result is
// cached per revision of the key and shared, so callers must not modify it, and all callers of a key must use the same
// parse. A parse error is returned to every caller and logged once.
func Decode[T any](s Snapshot, key string, parse func([]byte) (T, error)) (Record[T], error) {
	e := s.all.get(key)
	if e == nil {
		return Record[T]{}, nil
	}
	return decode(s, e, parse)
}

func decode[T any](s Snapshot, e *entry, parse func([]byte) (T, error)) (Record[T], error) {
	r := Record[T]{Revision: e.kv.ModRevision}
	d := e.decoded.Load()
	if d == nil {
		v, err := parse(e.kv.Value)
		if err != nil {
			err = fmt.Errorf("%s: %w", e.kv.Key, err)
		}
		d = &decoded{v, err}
		if e.decoded.CompareAndSwap(nil, d) && err != nil && s.log != nil {
			s.log.Error("cannot decode record, decisions that depend on it are suspended", "key", e.kv.Key, "revision",
				e.kv.ModRevision, "err", err)
		}
	}
	r.Value, _ = d.value.(T)
	return r, d.err
}

// Get decodes a JSON record as Decode does.
func Get[T any](s Snapshot, key string) (Record[T], error) { return Decode(s, key, fromJSON[T]) }

// List decodes the JSON records under prefix, keyed by the rest of the key. If some are invalid, it returns the others
// with an error that names them.
func List[T any](s Snapshot, prefix string) (map[string]Record[T], error) {
	out := map[string]Record[T]{}
	var errs []error
	for e := range s.all.from(prefix) {
		r, err := decode(s, e, fromJSON[T])
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out[strings.TrimPrefix(e.kv.Key, prefix)] = r
	}
	return out, errors.Join(errs...)
}

// Values returns the JSON records under prefix in key order. Invalid ones are only logged.
func Values[T any](s Snapshot, prefix string) (out []T) {
	for e := range s.all.from(prefix) {
		if r, err := decode(s, e, fromJSON[T]); err == nil {
			out = append(out, r.Value)
		}
	}
	return out
}

// Read is like Get, but bypasses the cache and reads st linearizably. It returns decoding errors, and those of
// store.Get except ErrNotFound.
func Read[T any](ctx context.Context, st store.Store, key string) (Record[T], error) {
	kv, err := st.Get(ctx, key, store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return Record[T]{}, nil
	}
	if err != nil {
		return Record[T]{}, err
	}
	v, err := fromJSON[T](kv.Value)
	if err != nil {
		return Record[T]{}, fmt.Errorf("%s: %w", key, err)
	}
	return Record[T]{Value: v, Revision: kv.ModRevision}, nil
}

func fromJSON[T any](data []byte) (T, error) {
	var v T
	err := json.Unmarshal(data, &v)
	return v, err
}
