package storage

import (
	"encoding/binary"
	"encoding/json"
	"io"

	"sauh.dev/sauh/internal/core/model"
)

// Changes begins a stream that brings an image from one moment to a later one: then come the parts that differ, each with its new content. It says what is
// where, so it may be carried out again from its beginning.
type Changes struct {
	From Mark  `json:"from"` // zero: the stream is the whole image, of which only what is not zero need come
	To   Mark  `json:"to"`
	Size int64 `json:"size"` // of the image, in bytes
	// Segment is nil if the stream has all changes. It is only sent to a [Stager].
	Segment *Segment `json:"segment,omitempty"`
}

// MaxPart bounds the content of a part, in bytes.
const MaxPart = 1 << 20

// maxHead bounds what stands before the parts, in bytes.
const maxHead = 4 << 10

// part stands before the content. Without Content that is zeroes; no Length ends the stream.
type part struct {
	Offset, Length int64
	Content        bool
}

// ChangesWriter writes such a stream.
type ChangesWriter struct{ w io.Writer }

// WriteChanges begins one.
func WriteChanges(w io.Writer, c Changes) (ChangesWriter, error) {
	head, err := json.Marshal(c)
	if err == nil {
		_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(head))), head...)) //nolint:gosec // short
	}
	return ChangesWriter{w}, err
}

// AppendChanges continues a stream that has not been ended.
func AppendChanges(w io.Writer) ChangesWriter { return ChangesWriter{w} }

// Add adds a part as [Changes.Parts] has read it.
func (w ChangesWriter) Add(offset, length int64, content []byte) error {
	if content == nil {
		return w.Zeroes(offset, length)
	}
	return w.Part(offset, content)
}

// Part adds what is at offset, at most MaxPart.
func (w ChangesWriter) Part(offset int64, content []byte) error {
	if err := binary.Write(w.w, binary.BigEndian, part{offset, int64(len(content)), true}); err != nil {
		return err
	}
	_, err := w.w.Write(content)
	return err
}

// Zeroes adds a part that reads as zeroes.
func (w ChangesWriter) Zeroes(offset, length int64) error {
	return binary.Write(w.w, binary.BigEndian, part{offset, length, false})
}

// End says that the stream is whole.
func (w ChangesWriter) End() error { return binary.Write(w.w, binary.BigEndian, part{}) }

// ReadChanges reads the beginning of a stream.
func ReadChanges(r io.Reader) (c Changes, err error) {
	var n uint32
	if err := binary.Read(r, binary.BigEndian, &n); err != nil {
		return c, notWhole(err)
	}
	if n > maxHead {
		return c, noChanges()
	}
	head := make([]byte, n)
	if _, err := io.ReadFull(r, head); err != nil {
		return c, notWhole(err)
	}
	if json.Unmarshal(head, &c) != nil || c.Size <= 0 || c.Size > MaxSize || c.To.ID == "" {
		return c, noChanges()
	}
	if s := c.Segment; s != nil && (s.Begin < 0 || s.End < s.Begin || s.End > c.Size) {
		return c, noChanges()
	}
	return c, nil
}

// Parts reads all parts of a stream that ReadChanges has begun. content is nil for zeroes, and holds until f returns. It is nil if the stream came whole.
func (c Changes) Parts(r io.Reader, f func(offset, length int64, content []byte) error) error {
	buffer := make([]byte, MaxPart)
	for {
		var p part
		if err := binary.Read(r, binary.BigEndian, &p); err != nil {
			return notWhole(err)
		}
		if p.Length == 0 {
			return nil
		}
		if p.Offset < 0 || p.Length < 0 || p.Offset > c.Size || p.Length > c.Size-p.Offset || p.Content && p.Length > MaxPart {
			return noChanges()
		}
		var content []byte
		if p.Content {
			content = buffer[:p.Length]
			if _, err := io.ReadFull(r, content); err != nil {
				return notWhole(err)
			}
		}
		if err := f(p.Offset, p.Length, content); err != nil {
			return err
		}
	}
}

func notWhole(err error) error {
	return model.Errorf(ErrUnavailable, "incomplete replication stream: %v", err)
}

func noChanges() error {
	return model.Invalidf("changes", "the received data is not an image replication stream")
}
