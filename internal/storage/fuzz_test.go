package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func FuzzQcow2Header(f *testing.F) {
	head := append([]byte("QFI\xfb\x00\x00\x00\x03"), make([]byte, 96)...)
	binary.BigEndian.PutUint64(head[8:], 128) // the backing file's name
	binary.BigEndian.PutUint32(head[16:], 4)
	binary.BigEndian.PutUint32(head[100:], 104) // the extensions
	f.Add(
		append(head, "\xe2\x79\x2a\xca\x00\x00\x00\x03raw\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00base"...),
	)
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := storage.ReadHeader(bytes.NewReader(data))
		if err != nil && !errors.Is(err, storage.ErrHeader) || h.Size < 0 || h.Size > storage.MaxSize {
			t.Fatalf("got %+v, %v", h, err)
		}
		head := append(bytes.Clone(data), make([]byte, 20)...)
		namesFile := binary.BigEndian.Uint64(head[8:]) != 0 && binary.BigEndian.Uint32(head[16:]) != 0
		if h.IsQCOW2 && err == nil && namesFile != (h.Backing != "") {
			t.Errorf("got the backing file %q from %q", h.Backing, head[:20])
		}
	})
}

// A stream never writes outside its image.
func FuzzChanges(f *testing.F) {
	var stream bytes.Buffer
	w := testutil.Value(storage.WriteChanges(&stream, storage.Changes{To: storage.Mark{ID: "b"}, Size: 64}))(f)
	testutil.Must(f, errors.Join(w.Part(60, []byte("data")), w.Zeroes(0, 8), w.End()))
	f.Add(stream.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		r := bytes.NewReader(data)
		c, err := storage.ReadChanges(r)
		if err == nil {
			err = c.Parts(r, func(offset, length int64, content []byte) error {
				if offset < 0 || length <= 0 || offset > c.Size-length ||
					content != nil && int64(len(content)) != length {
					t.Errorf("got %d bytes for the %d at %d, in an image of %d", len(content), length, offset, c.Size)
				}
				return nil
			})
		}
		if err != nil && !errors.Is(err, model.ErrInvalid) && !errors.Is(err, storage.ErrUnavailable) {
			t.Errorf("got %v, want ErrInvalid or ErrUnavailable", err)
		}
	})
}
