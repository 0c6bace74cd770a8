package configfs

import (
	"bytes"
	"context"
	"log/slog"
	"testing"
	"time"
)

// An open file must handle any writes as a regular file would.
func FuzzWrites(f *testing.F) {
	f.Add([]byte("storage"), int64(0), int64(3), uint64(5))
	f.Add([]byte("x"), int64(maxSize), int64(-1), uint64(maxSize+1))
	f.Add([]byte{}, int64(1<<62), int64(1<<63-1), uint64(1<<63))
	f.Fuzz(func(t *testing.T, data []byte, first, second int64, size uint64) {
		m := &memory{quorum: true}
		m.journal = NewJournal(time.Now())
		config := Config{Snapshot: m.snapshot, Changer: m, Journal: m.journal, Log: slog.New(slog.DiscardHandler)}
		h := &handle{f: &file{t: &tree{Config: config}, path: "a"}, forWriting: true}
		var want []byte
		for _, at := range []int64{first, second} {
			n, errno := h.Write(context.Background(), data, at)
			fits := at >= 0 && at <= maxSize && at+int64(len(data)) <= maxSize
			if (errno == 0) != fits || errno == 0 && int(n) != len(data) {
				t.Fatalf("%d bytes at %d: %d, %v", len(data), at, n, errno)
			}
			if fits {
				want = append(want, make([]byte, max(0, int(at)+len(data)-len(want)))...)
				copy(want[at:], data)
			}
		}
		if errno := h.resize(size); (errno == 0) != (size <= maxSize) {
			t.Fatalf("size %d: %v", size, errno)
		} else if errno == 0 {
			want = append(want, make([]byte, max(0, int(size)-len(want)))...)[:size]
		}
		got := make([]byte, len(want)+1)
		for _, at := range []int64{0, second} {
			result, errno := h.Read(context.Background(), got, at)
			if errno != 0 {
				t.Fatalf("read at %d: %v", at, errno)
			}
			read, _ := result.Bytes(nil)
			if at == 0 && !bytes.Equal(read, want) {
				t.Fatalf("content = %.40q, want %.40q", read, want)
			}
		}
	})
}
