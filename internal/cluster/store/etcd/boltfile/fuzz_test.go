package boltfile

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// leaf returns a leaf page with one element.
func leaf(id uint64, flags uint32, key string, value []byte) []byte {
	page, _ := binary.Append(nil, binary.NativeEndian, struct {
		ID                                     uint64
		Kind, Count                            uint16
		Overflow, Flags, At, KeySize, DataSize uint32
	}{id, leafPage, 1, 0, flags, elementSize, uint32(len(key)), uint32(len(value))})
	return append(append(page, key...), value...)
}

// Any pages end in a result or an error, with memory in proportion to the file.
func FuzzPages(f *testing.F) {
	const pageSize = 128
	record := leaf(3, 0, "key", []byte("value"))
	f.Add(leaf(2, bucketElement, "inline", append(make([]byte, bucketSize), record...)), []byte{})
	f.Add(leaf(2, bucketElement, "paged", append(binary.NativeEndian.AppendUint64(nil, 3), make([]byte, 8)...)), record)
	f.Add(leaf(2, bucketElement, "loop", append(binary.NativeEndian.AppendUint64(nil, 2), make([]byte, 8)...)), record)
	file := testutil.Value(os.Create(filepath.Join(f.TempDir(), "db")))(f)
	f.Cleanup(func() { file.Close() })
	f.Fuzz(func(t *testing.T, root, rest []byte) {
		data := make([]byte, 8*pageSize)
		copy(data[2*pageSize:], root)
		copy(data[3*pageSize:], rest)
		testutil.Value(file.WriteAt(data, 0))(t)
		visits := 0
		r := &reader{
			pageSize: pageSize, root: 2, pages: 8, file: file, size: uint64(len(data)), seen: map[uint64]bool{},
			visit: func(_ string, key, _ []byte) error {
				if visits++; len(key) == 0 || visits > len(data)*len(data) {
					t.Fatalf("visit %d has the key %q", visits, key)
				}
				return nil
			},
		}
		testutil.Bounded(t, len(data), func() { _ = r.walk(r.root, span{}) })
	})
}
