// Package backuptest has a disk in memory, and the conformance suite that every backup.Target must pass.
//
// Only tests import it. Start reading with [Run].
package backuptest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"

	"sauh.dev/sauh/internal/backup"
)

// Granularity is the unit in which an [Image] allocates data and tracks changes, as in QEMU's dirty bitmaps.
const Granularity = 64 << 10

// Image is a sparse disk in memory. It is a backup.Image, and an io.WriterAt to restore to.
type Image struct {
	// OnRead, if set, is called before each read, and can fail it.
	OnRead func(offset int64, length int) error
	// BytesRead counts what ReadAt has returned since the last Track.
	BytesRead int64

	size    int64
	chunks  map[int64][]byte // by index
	base    string
	changed map[int64]bool
}

// NewImage returns a disk of zeroes.
func NewImage(size int64) *Image {
	return &Image{size: size, chunks: map[int64][]byte{}, changed: map[int64]bool{}}
}

// Size is in bytes.
func (m *Image) Size() int64 { return m.size }

// Fill writes incompressible data that depends only on seed, and returns m. It panics outside the image.
func (m *Image) Fill(seed uint64, offset, length int64) *Image {
	var key [32]byte
	binary.BigEndian.PutUint64(key[:], seed)
	data := make([]byte, length)
	_, _ = rand.NewChaCha8(key).Read(data) // never fails
	if _, err := m.WriteAt(data, offset); err != nil {
		panic(err)
	}
	return m
}

// Discard turns a range into zeroes, and returns m. Whole chunks are no longer Data. It panics outside the image.
func (m *Image) Discard(offset, length int64) *Image {
	if _, err := m.WriteAt(make([]byte, length), offset); err != nil {
		panic(err)
	}
	for i := (offset + Granularity - 1) / Granularity; (i+1)*Granularity <= offset+length; i++ {
		delete(m.chunks, i)
	}
	return m
}

// Track starts to record the changes since the backup with the given Disk.Mark. The mark "" stops it.
func (m *Image) Track(mark string) {
	m.base, m.BytesRead = mark, 0
	clear(m.changed)
}

// Clone returns a copy of the data.
func (m *Image) Clone() *Image {
	c := NewImage(m.size)
	for i, chunk := range m.chunks {
		c.chunks[i] = slices.Clone(chunk)
	}
	return c
}

// Diff describes the first difference between the data of two images. It is "" if there is none.
func (m *Image) Diff(other *Image) string {
	if m.size != other.size {
		return fmt.Sprintf("the sizes are %d and %d", m.size, other.size)
	}
	indexes := slices.AppendSeq(slices.Collect(maps.Keys(m.chunks)), maps.Keys(other.chunks))
	slices.Sort(indexes)
	for _, i := range slices.Compact(indexes) {
		if !bytes.Equal(m.chunk(i), other.chunk(i)) {
			return fmt.Sprintf("the %d bytes at offset %d differ", Granularity, i*Granularity)
		}
	}
	return ""
}

func (m *Image) chunk(index int64) []byte {
	if chunk, ok := m.chunks[index]; ok {
		return chunk
	}
	return make([]byte, Granularity)
}

// ReadAt fails for a range that is not wholly inside the image, as an NBD server does.
func (m *Image) ReadAt(p []byte, offset int64) (int, error) {
	if err := m.check(offset, len(p)); err != nil {
		return 0, err
	}
	if m.OnRead != nil {
		if err := m.OnRead(offset, len(p)); err != nil {
			return 0, err
		}
	}
	for done := 0; done < len(p); {
		at := offset + int64(done)
		done += copy(p[done:], m.chunk(at / Granularity)[at%Granularity:])
	}
	m.BytesRead += int64(len(p))
	return len(p), nil
}

// WriteAt fails for a range that is not wholly inside the image.
func (m *Image) WriteAt(p []byte, offset int64) (int, error) {
	if err := m.check(offset, len(p)); err != nil {
		return 0, err
	}
	for done := 0; done < len(p); {
		at := offset + int64(done)
		i := at / Granularity
		m.chunks[i], m.changed[i] = m.chunk(i), true
		done += copy(m.chunks[i][at%Granularity:], p[done:])
	}
	return len(p), nil
}

func (m *Image) check(offset int64, length int) error {
	if offset < 0 || offset+int64(length) > m.size {
		return fmt.Errorf("%d bytes at offset %d of an image of %d: %w", length, offset, m.size, io.ErrUnexpectedEOF)
	}
	return nil
}

// Data implements backup.Image.
func (m *Image) Data() iter.Seq2[backup.Extent, error] { return m.extents(maps.Keys(m.chunks)) }

// Base implements backup.Image.
func (m *Image) Base() string { return m.base }

// Changes implements backup.Image.
func (m *Image) Changes() iter.Seq2[backup.Extent, error] { return m.extents(maps.Keys(m.changed)) }

// extents merges adjacent chunks.
func (m *Image) extents(indexes iter.Seq[int64]) iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) {
		for rest := slices.Sorted(indexes); len(rest) > 0; {
			n := 1
			for n < len(rest) && rest[n] == rest[0]+int64(n) {
				n++
			}
			offset := rest[0] * Granularity
			if !yield(backup.Extent{Offset: offset, Length: min(int64(n)*Granularity, m.size-offset)}, nil) {
				return
			}
			rest = rest[n:]
		}
	}
}
