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
	Plain  []byte
	packed []byte // whole blocks of a deflate stream, which refer to nothing before them
}

// Compressor creates fragments. The zero value is ready to use, and safe for concurrent use.
type Compressor struct{ writers sync.Pool } // a new one has to clear more than half a megabyte

// Fragment compresses plain, which must not be modified afterwards.
func (p *Compressor) Fragment(plain []byte) *Fragment {
	var out bytes.Buffer
	z, _ := p.writers.Get().(*flate.Writer)
	if z == nil {
		z, _ = flate.NewWriter(nil, flate.BestSpeed) // there is such a level
	}
	z.Reset(&out)
	_, _ = z.Write(plain) // into memory
	_ = z.Flush()
	p.writers.Put(z)
	return &Fragment{plain, slices.Clone(out.Bytes())}
}

// Listing is a list response assembled from fragments. A [Handler] can return it.
type Listing struct {
	passages      []*Fragment
	length        int // of plain
	plain, packed func() []byte
}

// NewListing returns a response made of rows. Its plain and compressed forms are each built on first use.
func NewListing(rows []*Fragment) *Listing {
	l := &Listing{passages: []*Fragment{stored(`{"data":[`)}}
	comma := stored(",")
	for _, t := range rows {
		if len(t.Plain) == 0 {
			continue
		}
		if len(l.passages) > 1 {
			l.passages = append(l.passages, comma)
		}
		l.passages = append(l.passages, t)
	}
	l.passages = append(l.passages, stored("]}"))
	for _, t := range l.passages {
		l.length += len(t.Plain)
	}
	l.plain, l.packed = sync.OnceValue(l.joined), sync.OnceValue(l.gzipped)
	return l
}

// stored is a short text that is not worth compressing: RFC 1951, 3.2.4.
func stored(s string) *Fragment {
	return &Fragment{[]byte(s), append([]byte{0, byte(len(s)), 0, ^byte(len(s)), 0xff}, s...)}
}

func (l *Listing) joined() []byte {
	out := make([]byte, 0, l.length)
	for _, t := range l.passages {
		out = append(out, t.Plain...)
	}
	return out
}

// gzipped is one member of RFC 1952, since many clients read no more than the first: a head, the passages, an empty last block, and the checksum.
func (l *Listing) gzipped() []byte {
	out, sum := []byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 255}, uint32(0)
	for _, t := range l.passages {
		out, sum = append(out, t.packed...), crc32.Update(sum, crc32.IEEETable, t.Plain)
	}
	out = append(out, 1, 0, 0, 0xff, 0xff)
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(out, sum), uint32(l.length))
}
