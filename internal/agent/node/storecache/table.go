package storecache

import (
	"iter"
	"slices"
	"sort"
	"strings"
	"sync/atomic"

	"sauh.dev/sauh/internal/cluster/store"
)

// chunkSize is the target number of entries per chunk. A change copies one chunk and the list of chunks, which is about
// 500 pointers for 60,000 keys.
const chunkSize = 256

// entry is one key at one revision, with its decoded value.
type entry struct {
	kv      store.KV
	decoded atomic.Pointer[decoded]
}

type decoded struct {
	value any
	err   error
}

// table is an immutable list of entries sorted by key, in non-empty chunks. A change returns a new table that shares
// all chunks but one. The zero value is empty.
type table struct{ chunks [][]*entry }

// tableOf builds a table from a sorted list.
func tableOf(kvs []store.KV) table {
	all := make([]*entry, len(kvs))
	for i, kv := range kvs {
		all[i] = &entry{kv: kv}
	}
	return table{slices.Collect(slices.Chunk(all, chunkSize))}
}

// find returns the chunk and index at which a key is, or would be inserted.
func (t table) find(key string) (c, i int, found bool) {
	// The last chunk whose first key is not greater than key.
	c = max(0, sort.Search(len(t.chunks), func(n int) bool { return t.chunks[n][0].kv.Key > key })-1)
	if len(t.chunks) == 0 {
		return 0, 0, false
	}
	i, found = slices.BinarySearchFunc(t.chunks[c], key, func(e *entry, key string) int {
		return strings.Compare(e.kv.Key, key)
	})
	return c, i, found
}

func (t table) get(key string) *entry {
	if c, i, ok := t.find(key); ok {
		return t.chunks[c][i]
	}
	return nil
}

func (t table) with(e *entry) table {
	c, i, found := t.find(e.kv.Key)
	if len(t.chunks) == 0 {
		return table{[][]*entry{{e}}}
	}
	grown := make([]*entry, 0, len(t.chunks[c])+1)
	grown = append(append(grown, t.chunks[c][:i]...), e)
	if found {
		i++
	}
	grown = append(grown, t.chunks[c][i:]...)
	if len(grown) <= 2*chunkSize {
		return t.replaced(c, grown)
	}
	return t.replaced(c, grown[:chunkSize:chunkSize], grown[chunkSize:])
}

func (t table) without(key string) table {
	c, i, found := t.find(key)
	if !found {
		return t
	}
	shrunk := slices.Concat(t.chunks[c][:i], t.chunks[c][i+1:])
	if len(shrunk) == 0 {
		return t.replaced(c)
	}
	return t.replaced(c, shrunk)
}

// replaced returns a table with the given chunks in place of chunk c.
func (t table) replaced(c int, by ...[]*entry) table {
	return table{slices.Concat(t.chunks[:c], by, t.chunks[c+1:])}
}

// from yields the entries whose key begins with prefix, in order.
func (t table) from(prefix string) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		for at := t.seek(prefix); at.within(prefix) && yield(at.entry()); {
			at.next()
		}
	}
}

// cursor is a position in a table: entry i of the first of the remaining chunks, or the end if there are none.
type cursor struct {
	chunks [][]*entry
	i      int
}

// seek returns the position of the first entry whose key is not less than key.
func (t table) seek(key string) cursor {
	c, i, _ := t.find(key)
	at := cursor{t.chunks[c:], i}
	if len(at.chunks) > 0 && i == len(at.chunks[0]) {
		at.nextChunk()
	}
	return at
}

func (c *cursor) entry() *entry { return c.chunks[0][c.i] }

func (c *cursor) within(prefix string) bool {
	return len(c.chunks) > 0 && strings.HasPrefix(c.entry().kv.Key, prefix)
}

func (c *cursor) next() {
	if c.i++; c.i == len(c.chunks[0]) {
		c.nextChunk()
	}
}

func (c *cursor) nextChunk() { c.chunks, c.i = c.chunks[1:], 0 }

// sameChunk reports whether both cursors are at the same position in a chunk that their tables share.
func (c *cursor) sameChunk(o cursor) bool {
	return len(c.chunks) > 0 && len(o.chunks) > 0 && &c.chunks[0][c.i] == &o.chunks[0][o.i]
}
