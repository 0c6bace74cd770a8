package api

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sync"
)

// passage is a part of an answer that may stand in many. It never changes.
type passage struct {
	plain  []byte
	packed []byte // whole blocks of a deflate stream, which refer to nothing before them
}

// packer makes passages. The zero value is ready, and safe for concurrent use.
type packer struct{ writers sync.Pool } // a new one has to clear more than half a megabyte

func (p *packer) passage(plain []byte) *passage {
	var out bytes.Buffer
	z, _ := p.writers.Get().(*flate.Writer)
	if z == nil {
		z, _ = flate.NewWriter(nil, flate.BestSpeed) // there is such a level
	}
	z.Reset(&out)
	_, _ = z.Write(plain) // into memory
	_ = z.Flush()
	p.writers.Put(z)
	return &passage{plain, slices.Clone(out.Bytes())}
}

// listing is an answer with a list whose rows stand in passages.
type listing struct {
	passages      []*passage
	length        int // of plain
	plain, packed func() []byte
}

// listOf puts an answer together, plain or packed when somebody first wants it so.
func listOf(rows []*passage) *listing {
	l := &listing{passages: []*passage{stored(`{"data":[`)}}
	comma := stored(",")
	for _, t := range rows {
		if len(t.plain) == 0 {
			continue
		}
		if len(l.passages) > 1 {
			l.passages = append(l.passages, comma)
		}
		l.passages = append(l.passages, t)
	}
	l.passages = append(l.passages, stored("]}"))
	for _, t := range l.passages {
		l.length += len(t.plain)
	}
	l.plain, l.packed = sync.OnceValue(l.joined), sync.OnceValue(l.gzipped)
	return l
}

// stored is a short text that is not worth compressing: RFC 1951, 3.2.4.
func stored(s string) *passage {
	return &passage{[]byte(s), append([]byte{0, byte(len(s)), 0, ^byte(len(s)), 0xff}, s...)}
}

func (l *listing) joined() []byte {
	out := make([]byte, 0, l.length)
	for _, t := range l.passages {
		out = append(out, t.plain...)
	}
	return out
}

// gzipped is one member of RFC 1952, since many clients read no more than the first: a head, the passages, an empty last block, and the checksum.
func (l *listing) gzipped() []byte {
	out, sum := []byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 255}, uint32(0)
	for _, t := range l.passages {
		out, sum = append(out, t.packed...), crc32.Update(sum, crc32.IEEETable, t.plain)
	}
	out = append(out, 1, 0, 0, 0xff, 0xff)
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(out, sum), uint32(l.length))
}
