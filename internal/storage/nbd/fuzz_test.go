package nbd

import (
	"bytes"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func FuzzHandshake(f *testing.F) {
	f.Add(handshake())
	f.Add(slices.Concat(handshakeUntilGo(), optionReply(optGo, repErr|6, "no such export")))
	f.Add(slices.Concat(handshakeUntilGo(),
		wire(uint64(magicOptReply), uint32(optGo), uint32(repInfo), uint32(maxReply))))
	f.Fuzz(func(t *testing.T, stream []byte) {
		testutil.Bounded(t, len(stream), func() {
			if c, err := Open(t.Context(), script(stream), "", Allocation); err == nil && c.Size() < 0 {
				t.Errorf("size %d", c.Size())
			}
		})
	})
}

func FuzzReply(f *testing.F) {
	f.Add(simpleReply(0, 1))
	f.Add(simpleReply(28, 1))
	f.Add(slices.Concat(replyChunk(0, chunkHole, uint64(104), uint32(4)),
		replyChunk(chunkDone, chunkData, uint64(100), "abcd")))
	f.Add(replyChunk(chunkDone, chunkStatus, allocationID, []uint32{4, 0, 100, Zero}))
	f.Add(replyChunk(chunkDone, chunkErr|1, uint32(5), uint16(3), "bad"))
	f.Add(wire(replyChunk(0, chunkData)[:16], uint32(maxReply)))
	f.Fuzz(func(t *testing.T, reply []byte) {
		reads, status, write := []*Conn{
			openScripted(t, reply), openScripted(t, reply),
		}, openScripted(t, reply), openScripted(t, reply)
		testutil.Bounded(t, len(reply), func() {
			a, b := []byte("aaaaaaaa"), []byte("bbbbbbbb")
			zero, err := reads[0].Read(a, 100)
			_, _ = reads[1].Read(b, 100)
			if err == nil && !bytes.Equal(a, b) || zero && !bytes.Equal(a, make([]byte, 8)) {
				t.Errorf("Read left old content in the buffer: %q and %q, zero %v", a, b, zero)
			}
			extents, err := status.Status(Allocation, 100, 8)
			end := int64(100)
			for _, e := range extents {
				if e.Offset != end || e.Length <= 0 {
					t.Errorf("extents %v", extents)
				}
				end += e.Length
			}
			if end > 108 || (err == nil) != (end > 100) {
				t.Errorf("extents %v, %v", extents, err)
			}
			_ = write.Write(a, 100)
		})
	})
}
