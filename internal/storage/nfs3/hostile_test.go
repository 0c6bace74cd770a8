package nfs3

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// fakeServerClient returns a client of a fake server whose replies, from the status on, come from answer.
func fakeServerClient(t *testing.T, answer func(procedure uint32, args []byte) xdr) *FS {
	t.Helper()
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close(); server.Close() })
	go serve(server, answer)
	return &FS{conn: &conn{Conn: client}, root: handle("root"), maxRead: 1 << 10, maxWrite: 1 << 10}
}

func serve(c net.Conn, answer func(procedure uint32, args []byte) xdr) {
	for {
		var mark uint32
		if binary.Read(c, binary.BigEndian, &mark) != nil {
			return
		}
		call := make([]byte, mark&^lastFragment)
		if _, err := io.ReadFull(c, call); err != nil {
			return
		}
		const head = 24 + 28 + 8 // call header, credential, verifier
		all := append(xdr(nil).uint32(binary.BigEndian.Uint32(call), 1, 0, 0, 0, 0),
			answer(binary.BigEndian.Uint32(call[20:]), call[head:])...)
		//nolint:gosec // small
		if _, err := c.Write(append(xdr(nil).uint32(lastFragment|uint32(len(all))), all...)); err != nil {
			return
		}
	}
}

// This happens while a volume with hundreds of gigabytes of zeroes is received.
func TestAServerMayCloseAConnectionThatIsIdle(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	accepted := make(chan net.Conn)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go serve(c, func(uint32, []byte) xdr { return lookupReply("x", typeFile) })
			accepted <- c
		}
	}()
	client, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	f := &FS{conn: &conn{Conn: client}, root: handle("root")}
	defer f.Close()
	first := <-accepted
	if _, err := f.Stat(t.Context(), "x"); err != nil {
		t.Fatal(err)
	}
	first.Close()
	f.conn.lastUsed = time.Now().Add(-maxIdle)
	go func() { <-accepted }()
	if _, err := f.Stat(t.Context(), "x"); err != nil {
		t.Error(err)
	}
}

// file returns encoded file attributes.
func file(kind uint32) xdr { return append(xdr(nil).uint32(1, kind, 0o755), make([]byte, 76)...) }

func lookupReply(h string, kind uint32) xdr {
	return append(xdr(nil).uint32(0).opaque([]byte(h)), file(kind)...)
}

func names(cookie uint64, end uint32, all ...string) xdr {
	x := xdr(nil).uint32(0, 0).uint64(0)
	for _, name := range all {
		cookie++
		x = append(x.uint32(1).uint64(1).opaque([]byte(name)).uint64(cookie), append(file(typeFile), 0, 0, 0, 0)...)
		binary.BigEndian.PutUint64(x[len(x)-4-32:], cookie) // file ID
	}
	return x.uint32(0, end)
}

func TestEndlessDirectoryListingFails(t *testing.T) {
	all := strings.Split(strings.Repeat("x ", 4000)+"x", " ")
	var cookie uint64
	f := fakeServerClient(t, func(uint32, []byte) xdr {
		cookie += uint64(len(all))
		return names(cookie, 0, all...)
	})
	const left = 10_000 // names until the limit, which counts all listings of a connection
	f.namesListed.Store(maxNames - left)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := f.ReadDir(ctx, "/"); !errors.Is(err, errTooManyNames) {
		t.Errorf("ReadDir: %v", err)
	}
	if cookie < left || cookie > 2*left {
		t.Errorf("after %d names", cookie)
	}
}

// RFC 1813, 3.3.17: a server may refuse to continue listing a directory that has changed.
func TestListingRestartsWhenDirectoryChanges(t *testing.T) {
	calls := 0
	f := fakeServerClient(t, func(uint32, []byte) xdr {
		switch calls++; calls {
		case 1:
			return names(0, 0, "a", "b")
		case 2:
			return xdr(nil).uint32(10003, 0)
		}
		return names(0, 1, "b", "c")
	})
	files, err := f.ReadDir(t.Context(), "/")
	if err != nil || len(files) != 2 || files[0].Name != "b" || files[1].Name != "c" {
		t.Errorf("%+v, %v", files, err)
	}
}

// Another node may remove a directory after its lookup. Linux's server then reports a stale handle.
func TestStaleHandleMeansNotExist(t *testing.T) {
	f := fakeServerClient(t, func(procedure uint32, _ []byte) xdr {
		if procedure == procLookup {
			return lookupReply("dir", typeDir)
		}
		return xdr(nil).uint32(70, 0)
	})
	if _, err := f.ReadDir(t.Context(), "/images"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("ReadDir: %v", err)
	}
	if err := f.Create(t.Context(), "/images/x", 0o600); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Create: %v", err)
	}
	// A stale export must not be mistaken for an empty one.
	if _, err := f.ReadDir(t.Context(), "/"); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("ReadDir of the export: %v", err)
	}
}

func TestMalformedRepliesDoNotCrashClient(t *testing.T) {
	seed := testutil.Seed(t)
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // no secret
	f := fakeServerClient(t, func(procedure uint32, _ []byte) xdr {
		x := xdr(nil).uint32(0)
		if procedure == procLookup && r.IntN(4) > 0 {
			return lookupReply("x", uint32(1+r.IntN(2))) //nolint:gosec // small
		}
		for range r.IntN(60) {
			x = x.uint32([]uint32{0, 0, 1, 1, 2, 4, 8, 1 << 31, 1<<32 - 1, r.Uint32()}[r.IntN(10)])
		}
		return x
	})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	rounds := 5000
	if testing.Short() {
		rounds = 300
	}
	for i := range rounds {
		name := fmt.Sprintf("a/%d", i)
		_, _ = f.ReadDir(ctx, name)
		_, _ = f.Stat(ctx, name)
		_, _ = f.Space(ctx)
		_ = f.Rename(ctx, name, "b")
		if file, err := f.Open(ctx, name); err == nil {
			_, _ = file.ReadAt(make([]byte, 5000), 0)
			_, _ = file.WriteAt(make([]byte, 5000), 0)
		}
	}
	if ctx.Err() != nil {
		t.Error("it hangs")
	}
}
