package nfs3

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// scriptedServer sends a fixed stream and then disconnects.
type scriptedServer struct {
	net.Conn
	replies io.Reader
}

func (s scriptedServer) Read(p []byte) (int, error) { return s.replies.Read(p) }
func (scriptedServer) Write(p []byte) (int, error)  { return len(p), nil }
func (scriptedServer) Close() error                 { return nil }
func (scriptedServer) SetDeadline(time.Time) error  { return nil }

func script(stream []byte) *conn {
	return &conn{Conn: scriptedServer{replies: bytes.NewReader(stream)}}
}

// acceptedReplies frames results as the replies to the first calls of a connection.
func acceptedReplies(results ...[]byte) (stream xdr) {
	var id uint32
	for _, r := range results {
		id++
		stream = append(stream.uint32(lastFragment|uint32(24+len(r)), id, 1, 0, 0, 0, 0), r...) //nolint:gosec // small
	}
	return stream
}

func scriptedFS(results ...[]byte) *FS {
	return &FS{conn: script(acceptedReplies(results...)), root: handle("root"), maxRead: 1 << 10, maxWrite: 1 << 10}
}

func FuzzRPC(f *testing.F) {
	f.Add([]byte(acceptedReplies([]byte("data"))))
	f.Add([]byte(xdr(nil).uint32(8, 1, 1, 0, lastFragment|16, 0, 0, 0, 0))) // three fragments
	f.Add([]byte(xdr(nil).uint32(lastFragment|20, 1, 1, 1, 1, 5)))          // denied
	f.Add([]byte(xdr(nil).uint32(lastFragment | maxReply)))
	f.Add([]byte(xdr(nil).uint32(lastFragment|20, 1, 1, 0, 0, 1<<32-1)))
	f.Fuzz(func(t *testing.T, stream []byte) {
		testutil.Bounded(t, len(stream), func() {
			r, err := script(stream).call(t.Context(), programNFS, 3, 0, nil)
			if errors.Is(err, io.EOF) || err == nil && (r.malformed || len(r.rest) > len(stream)) {
				t.Errorf("got %+v, %v", r, err)
			}
		})
	})
}

func FuzzPortmapAndMount(f *testing.F) {
	f.Add([]byte(xdr(nil).uint32(2049)))
	f.Add([]byte(xdr(nil).uint32(0).opaque([]byte("root")).uint32(1, authUnix)))
	f.Add([]byte(xdr(nil).uint32(0, 1<<30)))
	f.Add([]byte(xdr(nil).uint32(1).opaque([]byte("/a")).uint32(1).opaque([]byte("n1")).uint32(0, 0)))
	f.Fuzz(func(t *testing.T, result []byte) {
		testutil.Bounded(t, len(result), func() {
			stream := acceptedReplies(result)
			if p, err := script(stream).ports(t.Context(), programNFS); err == nil && (p[0] == 0 || p[0] > 65535) {
				t.Errorf("port %d", p[0])
			}
			if h, err := script(stream).mount(t.Context(), "/a"); err == nil && (len(h) == 0 || len(h) > maxHandle) {
				t.Errorf("a handle of %d bytes", len(h))
			}
			_, _ = (&reply{rest: result}).exports()
		})
	})
}

// FuzzProcedures gives each procedure the same two results.
func FuzzProcedures(f *testing.F) {
	for _, seed := range [][2]xdr{
		{lookupReply("x", typeDir), lookupReply("y", typeFile)},
		{names(0, 0, "a", "."), names(2, 1, "b")},
		{names(0, 1, "../a"), nil},
		{xdr(nil).uint32(0, 0, 4, 0).opaque([]byte("abcd")), xdr(nil).uint32(0, 0, 4, 1, 1<<30)}, // READ
		{xdr(nil).uint32(0, 0, 0, 8, fileSync), nil},                                             // WRITE
		{xdr(nil).uint32(statusJukebox), xdr(nil).uint32(0, 0).uint64(1<<40, 1<<30, 1<<30)},      // FSSTAT
		{xdr(nil).uint32(0, 0, 1<<31, 0, 0, 1<<31), nil},                                         // FSINFO
	} {
		f.Add([]byte(seed[0]), []byte(seed[1]))
	}
	f.Fuzz(func(t *testing.T, first, second []byte) {
		testutil.Bounded(t, 6*(len(first)+len(second)), func() {
			// Inside the synctest bubble, the wait after statusJukebox takes no time.
			synctest.Test(t, func(t *testing.T) { callAll(t.Context(), t, first, second) })
		})
	})
}

func callAll(ctx context.Context, t *testing.T, results ...[]byte) {
	fs, err := script(acceptedReplies(results...)).open(ctx, handle("root"), "/")
	if err == nil && (min(fs.maxRead, fs.maxWrite) == 0 || max(fs.maxRead, fs.maxWrite) > maxData) {
		t.Errorf("transfer sizes %d and %d", fs.maxRead, fs.maxWrite)
	}
	if i, err := scriptedFS(results...).Stat(ctx, "a/b"); err == nil && min(i.Size, i.Used) < 0 {
		t.Errorf("Stat: %+v", i)
	}
	if s, err := scriptedFS(results...).Space(ctx); err == nil && min(s.Total, s.Free, s.Available) < 0 {
		t.Errorf("Space: %+v", s)
	}
	files, _ := scriptedFS(results...).ReadDir(ctx, "/")
	if slices.ContainsFunc(files, func(i Info) bool { return path.Dir(path.Join("/a/b", i.Name)) != "/a/b" }) {
		t.Errorf("ReadDir leaves the directory: %+v", files)
	}
	p := make([]byte, 8)
	for _, transfer := range []func(*File, []byte, int64) (int, error){(*File).ReadAt, (*File).WriteAt} {
		n, err := transfer(&File{fs: scriptedFS(results...), ctx: ctx, at: handle("x")}, p, 0)
		if n > len(p) || n < len(p) && err == nil {
			t.Errorf("transferred %d of %d bytes: %v", n, len(p), err)
		}
	}
}

func TestMalformedRepliesAreRejected(t *testing.T) {
	ctx := t.Context()
	check := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, errReply) {
			t.Errorf("%s: got %v", what, err)
		}
	}
	for _, name := range []string{"", "../vm-100-disk-0.raw", "a\x00b"} {
		_, err := scriptedFS(names(0, 1, name)).ReadDir(ctx, "/")
		check("the name "+name, err)
	}
	_, err := scriptedFS(lookupReply(strings.Repeat("h", maxHandle+1), typeFile)).Stat(ctx, "a")
	check("a long handle", err)
	file := &File{fs: scriptedFS(xdr(nil).uint32(0, 0, 4, 0).opaque([]byte("abcd"))), ctx: ctx}
	_, err = file.ReadAt(make([]byte, 2), 0)
	check("more data than requested", err)
	_, err = script(make([]byte, 4*(maxFragments+1))).call(ctx, programNFS, 3, 0, nil)
	check("endless empty fragments", err)
}

func TestALostConnectionIsNotTheEndOfAFile(t *testing.T) {
	file := &File{fs: scriptedFS(), ctx: t.Context()}
	if _, err := file.ReadAt(make([]byte, 2), 0); !errors.Is(err, errClosed) || errors.Is(err, io.EOF) {
		t.Errorf("got %v", err)
	}
}
