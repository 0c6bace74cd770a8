package nbd

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

// scriptedServer sends a fixed stream and then disconnects.
type scriptedServer struct {
	net.Conn
	replies io.Reader
	closed  bool
}

func (s *scriptedServer) Read(p []byte) (int, error)  { return s.replies.Read(p) }
func (s *scriptedServer) Write(p []byte) (int, error) { return len(p), nil }
func (s *scriptedServer) Close() error                { s.closed = true; return nil }

func script(parts ...[]byte) *scriptedServer {
	return &scriptedServer{replies: bytes.NewReader(slices.Concat(parts...))}
}

// wire encodes values in network byte order.
func wire(values ...any) (b []byte) {
	for _, v := range values {
		if s, ok := v.(string); ok {
			v = []byte(s)
		}
		var err error
		if b, err = binary.Append(b, binary.BigEndian, v); err != nil {
			panic(err)
		}
	}
	return b
}

func greeting() []byte {
	return wire(uint64(magicServer), uint64(magicOption), uint16(fixedNewstyle|noZeroes))
}

func optionReply(which, kind uint32, data ...any) []byte {
	return wire(uint64(magicOptReply), which, kind, encodeString(string(wire(data...))))
}

const allocationID = uint32(7)

// handshakeUntilGo is the handshake up to the client's last option, NBD_OPT_GO.
func handshakeUntilGo() []byte {
	return slices.Concat(greeting(), optionReply(optStructured, repAck),
		optionReply(optSetMeta, repMeta, allocationID, Allocation), optionReply(optSetMeta, repAck))
}

func sizeInfo(size uint64) []byte {
	return slices.Concat(optionReply(optGo, repInfo, uint16(0), size, uint16(1)), optionReply(optGo, repAck))
}

func handshake() []byte { return slices.Concat(handshakeUntilGo(), sizeInfo(1<<20)) }

// replyChunk is a chunk of the reply to the first request.
func replyChunk(flags, kind uint16, data ...any) []byte {
	return wire(uint32(magicStructured), flags, kind, uint64(1), encodeString(string(wire(data...))))
}

func simpleReply(errno uint32, cookie uint64) []byte { return wire(uint32(magicSimple), errno, cookie) }

func openScripted(t *testing.T, replies ...[]byte) *Conn {
	t.Helper()
	return testutil.Value(Open(t.Context(), script(handshake(), slices.Concat(replies...)), "", Allocation))(t)
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one with %q", err, text)
	}
}

func TestAFailedHandshakeNamesTheCauseAndClosesTheConnection(t *testing.T) {
	for name, c := range map[string]struct {
		server *scriptedServer
		want   string
	}{
		"another protocol": {script([]byte("SSH-2.0-OpenSSH_9.2p1\r\n")), "not an NBD server"},
		"no structured replies": {
			script(greeting(), optionReply(optStructured, repErr|1, "unsupported")), "error 1 unsupported",
		},
		"no such context": {
			script(greeting(), optionReply(optStructured, repAck), optionReply(optSetMeta, repAck)),
			"does not support base:allocation",
		},
		"reply to another option": {script(greeting(), optionReply(optGo, repAck)), "malformed"},
		"no size":                 {script(handshakeUntilGo(), optionReply(optGo, repAck)), "valid size"},
		"negative size":           {script(handshakeUntilGo(), sizeInfo(1<<63)), "valid size"},
		"huge reply": {
			script(handshakeUntilGo(), wire(uint64(magicOptReply), uint32(optGo), uint32(repInfo), uint32(1<<20))),
			"too long",
		},
		"endless replies": {script(handshakeUntilGo(), bytes.Repeat(optionReply(optGo, repInfo), 1000)), "too long"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Open(t.Context(), c.server, "", Allocation)
			wantError(t, err, c.want)
			if !c.server.closed {
				t.Error("the connection is still open")
			}
		})
	}
}

func TestReadAssemblesChunksInAnyOrder(t *testing.T) {
	c := openScripted(t, replyChunk(0, chunkData, uint64(106), "gh"), replyChunk(0, chunkHole, uint64(102), uint32(4)),
		replyChunk(0, chunkData, uint64(100), "ab"), replyChunk(chunkDone, chunkNone))
	p := []byte("????????")
	if zero, err := c.Read(p, 100); err != nil || zero || string(p) != "ab\x00\x00\x00\x00gh" {
		t.Errorf("got %q, zero %v, %v", p, zero, err)
	}
}

// Any of these, taken as a success, would put wrong data into a replica.
func TestReadRejectsAReplyThatIsNotTheRequestedRange(t *testing.T) {
	half := replyChunk(0, chunkData, uint64(100), "abcd")
	for name, c := range map[string]struct {
		reply []byte
		want  string
	}{
		"success without data":     {simpleReply(0, 1), "does not cover"},
		"no chunk":                 {replyChunk(chunkDone, chunkNone), "does not cover"},
		"half":                     {replyChunk(chunkDone, chunkData, uint64(100), "abcd"), "does not cover"},
		"one half twice":           {slices.Concat(half, half, replyChunk(chunkDone, chunkNone)), "does not cover"},
		"before the range":         {replyChunk(chunkDone, chunkData, uint64(99), "abcdefgh"), "not requested"},
		"beyond the range":         {replyChunk(chunkDone, chunkHole, uint64(100), uint32(1<<32-1)), "not requested"},
		"no offset":                {replyChunk(chunkDone, chunkData, "abc"), "too short"},
		"unknown chunk":            {replyChunk(chunkDone, 99), "malformed"},
		"reply to another request": {simpleReply(0, 2), "does not match"},
		"wrong magic":              {wire(uint32(1)), "malformed"},
		"huge chunk":               {wire(half[:16], uint32(1<<31)), "too long"},
		"endless chunks":           {bytes.Repeat(half, maxChunks+1), "too long"},
	} {
		t.Run(name, func(t *testing.T) {
			conn := openScripted(t, c.reply, simpleReply(0, 2))
			zero, err := conn.Read(make([]byte, 8), 100)
			wantError(t, err, c.want)
			if zero {
				t.Error("the range was reported as zeroes")
			}
			wantError(t, conn.Flush(), c.want) // although a matching reply follows
		})
	}
}

func TestARefusedRequestLeavesTheConnectionUsable(t *testing.T) {
	for want, reply := range map[Error][]byte{
		{Errno: 28}: simpleReply(28, 1),
		{Errno: 5, Text: "bad sector"}: slices.Concat(
			replyChunk(0, chunkErr|1, uint32(5), uint16(10), "bad sector"), replyChunk(chunkDone, chunkNone)),
		{Errno: 22, Text: "cut"}: replyChunk(chunkDone, chunkErr|1, uint32(22), uint16(1000), "cut"),
		{}:                       replyChunk(chunkDone, chunkErr|1),
	} {
		c := openScripted(t, reply, simpleReply(0, 2))
		if got, ok := errors.AsType[*Error](c.Write([]byte("x"), 0)); !ok || *got != want {
			t.Errorf("got %v, want %v", got, &want)
		}
		testutil.Must(t, c.Flush())
	}
}

func TestStatusFiltersByMetaContextAndClampsLength(t *testing.T) {
	c := openScripted(t, replyChunk(0, chunkStatus, allocationID+1, []uint32{50, 1}),
		replyChunk(chunkDone, chunkStatus, allocationID, []uint32{10, 0, 1000, Zero, 5, 0}))
	got := testutil.Value(c.Status(Allocation, 100, 50))(t)
	if diff := cmp.Diff([]Extent{{100, 10, 0}, {110, 40, Zero}}, got); diff != "" {
		t.Error(diff)
	}
	_, err := c.Status(Dirty("other"), 0, 1)
	wantError(t, err, "not negotiated")
}

func TestStatusRejectsAReplyThatMakesNoProgressOrRepeatsItself(t *testing.T) {
	first := replyChunk(0, chunkStatus, allocationID, []uint32{10, 0})
	for name, reply := range map[string][]byte{
		"no chunk":       simpleReply(0, 1),
		"no extent":      replyChunk(chunkDone, chunkStatus, allocationID),
		"empty extent":   replyChunk(chunkDone, chunkStatus, allocationID, []uint32{0, 0, 10, 0}),
		"half an extent": replyChunk(chunkDone, chunkStatus, allocationID, []uint32{10, 0, 10}),
		"two chunks":     slices.Concat(first, first, replyChunk(chunkDone, chunkNone)),
	} {
		if got, err := openScripted(t, reply).Status(Allocation, 0, 50); err == nil || got != nil {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
}

func TestADisconnectAtAnyByteIsNotTheEndOfTheImage(t *testing.T) {
	whole := slices.Concat(handshake(), replyChunk(0, chunkData, uint64(0), "abcd"), replyChunk(chunkDone, chunkNone))
	for n := range len(whole) {
		c, err := Open(t.Context(), script(whole[:n]), "", Allocation)
		if err == nil {
			_, err = c.Read(make([]byte, 4), 0)
		}
		if !errors.Is(err, errClosed) || errors.Is(err, io.EOF) {
			t.Errorf("after %d bytes: %v", n, err)
		}
	}
}

func TestCancellationEndsAHandshakeWithAnUnresponsiveServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := net.Pipe()
		ctx, cancel := context.WithCancel(t.Context())
		go func() { synctest.Wait(); cancel() }()
		if _, err := Open(ctx, client, ""); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAbortEndsARequestToAnUnresponsiveServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		go func() { _, _ = server.Write(handshake()) }()
		c := testutil.Value(Open(t.Context(), client, "", Allocation))(t)
		go func() { synctest.Wait(); c.Abort() }()
		if err := c.Flush(); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("got %v", err)
		}
		testutil.Must(t, c.Close())
	})
}
