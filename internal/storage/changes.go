package storage

import (
	"encoding/binary"
	"encoding/json"
	"io"

	"sauh.dev/sauh/internal/core/model"
)

// Changes is the header of a replication stream that updates an image from the snapshot From to the later snapshot To.
// The changed parts follow, each with its offset and new content, so replaying a stream from the start is safe.
type Changes struct {
	From Mark  `json:"from"` // zero for a full stream, which may omit zeroes
	To   Mark  `json:"to"`
	Size int64 `json:"size"` // of the image, in bytes
	// Segment is nil if the stream has all changes. It is only sent to a driver that implements [Stager].
	Segment *Segment `json:"segment,omitempty"`
}

// MaxPart bounds the content of a part, in bytes.
const MaxPart = 1 << 20

// maxHeader bounds the stream's header, in bytes.
const maxHeader = 4 << 10

// part is the header of one changed range. If Content is false, the range is zeroes. A Length of 0 ends the stream.
type part struct {
	Offset, Length int64
	Content        bool
}

// ChangesWriter writes a stream of [Changes].
type ChangesWriter struct{ w io.Writer }

// WriteChanges writes the header of a stream and returns a writer for its parts.
func WriteChanges(w io.Writer, c Changes) (ChangesWriter, error) {
	head, err := json.Marshal(c)
	if err == nil {
		_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(head))), head...)) //nolint:gosec // short
	}
	return ChangesWriter{w}, err
}

// AppendChanges continues a stream that has not been ended.
func AppendChanges(w io.Writer) ChangesWriter { return ChangesWriter{w} }

// Add adds a part in the form that [Changes.Parts] yields: nil content means zeroes.
func (w ChangesWriter) Add(offset, length int64, content []byte) error {
	if content == nil {
		return w.Zeroes(offset, length)
	}
	return w.Part(offset, content)
}

// Part adds up to MaxPart bytes of content at offset.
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

// End marks the stream as complete.
func (w ChangesWriter) End() error { return binary.Write(w.w, binary.BigEndian, part{}) }

// ReadChanges reads the header of a stream.
func ReadChanges(r io.Reader) (c Changes, err error) {
	var n uint32
	if err := binary.Read(r, binary.BigEndian, &n); err != nil {
		return c, incompleteStream(err)
	}
	if n > maxHeader {
		return c, invalidStream()
	}
	head := make([]byte, n)
	if _, err := io.ReadFull(r, head); err != nil {
		return c, incompleteStream(err)
	}
	if json.Unmarshal(head, &c) != nil || c.Size <= 0 || c.Size > MaxSize || c.To.ID == "" {
		return c, invalidStream()
	}
	if s := c.Segment; s != nil && (s.Begin < 0 || s.End < s.Begin || s.End > c.Size) {
		return c, invalidStream()
	}
	return c, nil
}

// Parts calls f for each part that follows the header read by ReadChanges. content is nil for zeroes, and is valid
// until f returns. Parts returns nil only if the stream is complete.
func (c Changes) Parts(r io.Reader, f func(offset, length int64, content []byte) error) error {
	buffer := make([]byte, MaxPart)
	for {
		var p part
		if err := binary.Read(r, binary.BigEndian, &p); err != nil {
			return incompleteStream(err)
		}
		if p.Length == 0 {
			return nil
		}
		if p.Offset < 0 || p.Length < 0 || p.Offset > c.Size || p.Length > c.Size-p.Offset ||
			p.Content && p.Length > MaxPart {
			return invalidStream()
		}
		var content []byte
		if p.Content {
			content = buffer[:p.Length]
			if _, err := io.ReadFull(r, content); err != nil {
				return incompleteStream(err)
			}
		}
		if err := f(p.Offset, p.Length, content); err != nil {
			return err
		}
	}
}

func incompleteStream(err error) error {
	return model.Errorf(ErrUnavailable, "incomplete replication stream: %v", err)
}

func invalidStream() error {
	return model.Invalidf("changes", "the received data is not an image replication stream")
}
