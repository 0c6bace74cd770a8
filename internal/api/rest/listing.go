package rest

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sync"
)

// Fragment is an immutable, precompressed part of a JSON list that many responses can share.
type Fragment struct {
	Plain      []byte
	compressed []byte // complete deflate blocks without back-references to earlier data
}

// Compressor creates fragments. The zero value is ready to use, and safe for concurrent use.
type Compressor struct{ writers sync.Pool } // a new writer must clear over half a megabyte

// Fragment compresses plain, which must not be modified afterwards.
func (p *Compressor) Fragment(plain []byte) *Fragment {
	var out bytes.Buffer
	z, _ := p.writers.Get().(*flate.Writer)
	if z == nil {
		z, _ = flate.NewWriter(nil, flate.BestSpeed) // the level is valid
	}
	z.Reset(&out)
	_, _ = z.Write(plain) // writes to memory cannot fail
	_ = z.Flush()
	p.writers.Put(z)
	return &Fragment{plain, slices.Clone(out.Bytes())}
}

// Listing is a list response assembled from fragments. A [Handler] can return it.
type Listing struct {
	fragments         []*Fragment
	length            int // of plain
	plain, compressed func() []byte
}

// NewListing returns a response made of rows. Its plain and compressed forms are each built on first use.
func NewListing(rows []*Fragment) *Listing {
	l := &Listing{fragments: []*Fragment{storedBlock(`{"data":[`)}}
	comma := storedBlock(",")
	for _, t := range rows {
		if len(t.Plain) == 0 {
			continue
		}
		if len(l.fragments) > 1 {
			l.fragments = append(l.fragments, comma)
		}
		l.fragments = append(l.fragments, t)
	}
	l.fragments = append(l.fragments, storedBlock("]}"))
	for _, t := range l.fragments {
		l.length += len(t.Plain)
	}
	l.plain, l.compressed = sync.OnceValue(l.joined), sync.OnceValue(l.gzipped)
	return l
}

// storedBlock wraps a short text in an uncompressed deflate block (RFC 1951, 3.2.4).
func storedBlock(s string) *Fragment {
	return &Fragment{[]byte(s), append([]byte{0, byte(len(s)), 0, ^byte(len(s)), 0xff}, s...)}
}

func (l *Listing) joined() []byte {
	out := make([]byte, 0, l.length)
	for _, t := range l.fragments {
		out = append(out, t.Plain...)
	}
	return out
}

// gzipped builds a single gzip member (RFC 1952), because many clients read only the first: the header, the fragments,
// an empty final block and the checksum.
func (l *Listing) gzipped() []byte {
	out, sum := []byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 255}, uint32(0)
	for _, t := range l.fragments {
		out, sum = append(out, t.compressed...), crc32.Update(sum, crc32.IEEETable, t.Plain)
	}
	out = append(out, 1, 0, 0, 0xff, 0xff)
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(out, sum), uint32(l.length))
}
