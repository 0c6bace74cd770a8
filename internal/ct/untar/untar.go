// Package untar reads the tar streams of containers. Its [Reader] replaces that of archive/tar, which refuses sparse
// maps and extended attributes above 1 MiB, and which cannot skip the holes of a sparse file.
//
// Invariant: a stream is untrusted. Memory is bounded, and time grows with the stream's size, not with the size of its
// holes. The package creates no files. Start reading at [Reader.Next].
package untar

import (
	"archive/tar"
	"errors"
	"io"
)

const blockSize = 512

// Reader reads the entries of a tar stream in order. It does not buffer, so it reads no more than it needs.
type Reader struct {
	r io.Reader
	// err is the first failure, which all later calls return.
	err error
	// stored is the number of the entry's unread bytes in the stream, and padding follows them.
	stored, padding int64
	// at is the position in the entry's content, which has size bytes.
	at, size int64
	// start and end delimit the current or next extent of data, and extents holds the later ones.
	start, end int64
	extents    sparseMap
}

// NewReader reads from r. If r is an io.Seeker, unread content is skipped by seeking.
func NewReader(r io.Reader) *Reader { return &Reader{r: r} }

// Next advances to the next entry. A sparse file has the type tar.TypeReg, and its real name and size. Errors: io.EOF
// at the end of the archive, tar.ErrHeader, tar.ErrFieldTooLong, io.ErrUnexpectedEOF, and those of the stream.
func (r *Reader) Next() (*tar.Header, error) {
	if r.err != nil {
		return nil, r.err
	}
	h, err := r.next()
	if r.err = err; err != nil {
		return nil, err
	}
	return h, nil
}

// Read reads the entry's content, with zeroes for its holes. One call returns either data or zeroes of a hole, and
// fills p unless the extent or the hole ends.
func (r *Reader) Read(p []byte) (n int, err error) {
	switch {
	case r.err != nil:
		return 0, r.err
	case r.at == r.size:
		return 0, io.EOF
	case r.at < r.start:
		n = int(min(int64(len(p)), r.start-r.at))
		clear(p[:n])
		r.at += int64(n)
		return n, nil
	}
	n, r.err = r.readStored(p[:min(int64(len(p)), r.end-r.at)])
	if r.at += int64(n); r.at == r.end {
		r.nextExtent()
	}
	return n, r.err
}

// SkipHole moves past the hole at the current position, if there is one. It returns the offset in the entry's content
// at which the next Read starts, which is the entry's size if no data is left.
func (r *Reader) SkipHole() int64 {
	r.at = max(r.at, r.start)
	return r.at
}

func (r *Reader) nextExtent() {
	hole, length, ok := r.extents.take()
	if !ok {
		r.start, r.end = r.size, r.size
		return
	}
	r.start = r.end + hole
	r.end = r.start + length
}

// readStored fills p from the entry's bytes in the stream.
func (r *Reader) readStored(p []byte) (int, error) {
	if int64(len(p)) > r.stored {
		return 0, tar.ErrHeader
	}
	n, err := io.ReadFull(r.r, p)
	r.stored -= int64(n)
	return n, unexpected(err)
}

// skipEntry moves to the next header.
func (r *Reader) skipEntry() error {
	if s, ok := r.r.(io.Seeker); ok && r.stored > 1 {
		// Reading the last byte detects a truncated stream. A pipe cannot seek, and is read instead.
		if _, err := s.Seek(r.stored-1, io.SeekCurrent); err == nil {
			r.stored = 1
		}
	}
	if _, err := io.CopyN(io.Discard, r.r, r.stored); err != nil {
		return unexpected(err)
	}
	_, err := io.CopyN(io.Discard, r.r, r.padding) // some layers of OCI images end without it
	r.stored, r.padding = 0, 0
	return err
}

// begin starts an entry that has size bytes in the stream, and no holes.
func (r *Reader) begin(size int64) {
	*r = Reader{r: r.r, stored: size, padding: -size & (blockSize - 1), size: size, end: size}
}

func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
