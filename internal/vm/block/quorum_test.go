package block_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

const replicatedSize = 4 << 20

var replicatedDisk = block.Quorum{Disk: "disk", Object: "/machine/peripheral/disk", Node: "image"}

// replicatedVM is a paused VM whose disk is attached to a relay (the NBD server that forwards its writes), together
// with the server of its replica.
type replicatedVM struct {
	*daemon
	relay   *nbd.Relay
	replica *qemu.ImageServer
}

func startReplicatedVM(t *testing.T) *replicatedVM {
	testutil.NeedQEMU(t)
	ctx := t.Context()
	p := &replicatedVM{daemon: &daemon{t: t, dir: testutil.Value(os.MkdirTemp("", "block"))(t)}, relay: nbd.NewRelay()}
	t.Cleanup(func() { _ = os.RemoveAll(p.dir) })
	p.run("truncate", "-s", fmt.Sprint(replicatedSize), "local", "remote")
	cmd := exec.CommandContext(ctx, qemu.Binary, "-S", "-nodefaults", "-display", "none", "-m", "16",
		"-qmp", "unix:"+p.path("qmp")+",server=on,wait=on",
		"-blockdev", "raw,node-name=image,file.driver=file,file.filename="+p.path("local"),
		"-device", "virtio-blk-pci,id=disk,drive=image,share-rw=on")
	cmd.Stderr = os.Stderr
	testutil.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	testutil.Eventually(t, "QEMU listens", func() (ok bool) {
		p.conn, _ = qmp.Dial(ctx, p.path("qmp"))
		return p.conn != nil
	})
	t.Cleanup(func() { _ = p.conn.Close() })
	p.Monitor = block.Of(p.conn)

	listener := testutil.Value(new(net.ListenConfig).Listen(ctx, "unix", p.path("relay")))(t)
	t.Cleanup(func() { listener.Close(); p.relay.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go p.relay.Serve(conn)
		}
	}()
	p.relay.Release()
	testutil.Must(t, p.Attach(ctx, replicatedDisk, p.path("relay"), replicatedSize))
	remote := []qemu.Disk{{ID: "disk", Path: p.path("remote"), Format: storage.Raw}}
	p.replica = testutil.Value(qemu.ServeImages(ctx, remote, p.path("replica")))(t)
	t.Cleanup(func() { testutil.Must(t, p.replica.Stop(context.Background())) })
	return p
}

// guest returns connections that use the disk as its device does.
func (p *replicatedVM) guest(n int) (all []*nbd.Conn) {
	ctx, front := p.t.Context(), block.TopNodeName("disk")
	conns := testutil.Value(p.Connect(ctx, p.path("nbd"), n))(p.t)
	p.t.Cleanup(func() { block.CloseAll(conns) })
	testutil.Must(p.t, p.Export(ctx, block.Export{ID: "guest", Node: front, Writable: true}))
	for _, conn := range conns {
		all = append(all, testutil.Value(nbd.Open(ctx, conn, front, nbd.Allocation))(p.t))
	}
	return all
}

func (p *replicatedVM) forward(timeout time.Duration) *nbd.Mirror {
	conn := testutil.Value(nbd.Dial(p.t.Context(), p.path("replica"), 1))(p.t)[0]
	testutil.Must(p.t, nbd.Handshake(p.t.Context(), conn, "drive-disk"))
	m := p.relay.Forward(map[string]io.ReadWriteCloser{"disk": conn}, timeout)
	p.t.Cleanup(m.Close)
	return m
}

func (p *replicatedVM) content(name string) []byte {
	return testutil.Value(os.ReadFile(p.path(name)))(p.t)
}

func TestWriteIsHeldAfterReplicaFailureUntilReleased(t *testing.T) {
	p, ctx := startReplicatedVM(t), t.Context()
	guest, m, data := p.guest(1)[0], p.forward(time.Minute), bytes.Repeat([]byte{7}, 4096)
	testutil.Must(t, guest.Write(data, 0))
	if !bytes.HasPrefix(p.content("remote"), data) {
		t.Error("the replica lacks an acknowledged write")
	}
	if parts := testutil.Value(guest.Status(nbd.Allocation, 0, replicatedSize))(t); parts[0].Flags&nbd.Zero != 0 ||
		parts[len(parts)-1].Flags&nbd.Zero == 0 {
		t.Errorf("the disk's holes are hidden, or its data is: %v", parts)
	}

	testutil.Must(t, p.replica.Stop(ctx))
	<-m.Done()
	written, drained := make(chan error, 1), make(chan error, 1)
	go func() { written <- guest.Write(data, 4096) }()
	testutil.Eventually(t, "the local image has the write", func() bool { return p.content("local")[4096] == 7 })
	go func() { drained <- p.Drain(ctx) }()
	select {
	case err := <-written:
		t.Fatalf("the write ended before its release: %v", err)
	case err := <-drained:
		t.Fatalf("the drain did not wait for the write: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	p.relay.Release()
	testutil.Must(t, <-written)
	testutil.Must(t, <-drained)

	testutil.Must(t, p.Unexport(ctx, "guest"))
	for range 2 {
		testutil.Must(t, p.DetachRelay(ctx, replicatedDisk))
	}
	if nodes := testutil.Value(p.Nodes(ctx))(t); len(nodes) != 2 {
		t.Errorf("QEMU still has the nodes %v", nodes)
	}
}

func TestHeldWritesReachTheReplicaOnTheNextConnection(t *testing.T) {
	p := startReplicatedVM(t)
	guests, data := p.guest(2), bytes.Repeat([]byte{7}, 4096)
	ours, theirs := net.Pipe()
	lost := p.relay.Forward(map[string]io.ReadWriteCloser{"disk": ours}, time.Minute)
	defer lost.Close()
	written := make(chan error, 2)
	go func() { written <- guests[0].Write(data, 0) }()
	testutil.Value(io.ReadFull(theirs, make([]byte, len(data))))(t) // it is in flight
	theirs.Close()
	if <-lost.Done(); !errors.Is(lost.Err(), nbd.ErrConnectionLost) {
		t.Errorf("the mirror ended with %v", lost.Err())
	}
	go func() { written <- guests[1].Write(data, 4096) }()
	testutil.Eventually(t, "the local image has the write", func() bool { return p.content("local")[4096] == 7 })

	m := p.forward(time.Minute)
	testutil.Must(t, errors.Join(<-written, <-written, m.Flush()))
	if !bytes.HasPrefix(p.content("remote"), bytes.Repeat(data, 2)) {
		t.Error("the replica lacks an acknowledged write")
	}
}

func TestAFlushIsHeldOnlyIfItCoversAWrite(t *testing.T) {
	p := startReplicatedVM(t)
	guest, data := p.guest(1)[0], bytes.Repeat([]byte{7}, 4096)
	m := p.forward(time.Minute)
	testutil.Must(t, errors.Join(guest.Write(data, 0), guest.Flush()))
	m.Close()
	testutil.Must(t, guest.Flush())

	m = p.forward(time.Minute)
	testutil.Must(t, guest.Write(data, 0))
	m.Close()
	flushed := make(chan error, 1)
	go func() { flushed <- guest.Flush() }()
	select {
	case err := <-flushed:
		t.Fatalf("the flush ended without the replica: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	p.forward(time.Minute)
	testutil.Must(t, <-flushed)
}

func TestUnresponsiveReplicaEndsTheMirror(t *testing.T) {
	relay := nbd.NewRelay()
	relay.Release()
	ours, theirs := net.Pipe()
	defer theirs.Close()
	m := relay.Forward(map[string]io.ReadWriteCloser{"disk": ours}, 20*time.Millisecond)
	defer m.Close()
	if err := m.Window("disk", 0, 4096).Copy(make([]byte, 4096), 0, false); err == nil || m.Flush() == nil {
		t.Errorf("the copy returned %v, and the mirror %v", err, m.Err())
	}
}

func TestCopyNeverOverwritesConcurrentGuestWrites(t *testing.T) {
	p, seed := startReplicatedVM(t), testutil.Seed(t)
	conns := p.guest(5)
	reader, writers := conns[0], conns[1:]
	old := bytes.Repeat([]byte{1}, nbd.MaxRequest)
	testutil.Must(t, reader.Write(old, 0))
	m := p.forward(time.Minute)
	w := m.Window("disk", 0, replicatedSize)
	testutil.Must(t, p.Drain(t.Context()))
	_, err := reader.Read(old, 0)
	testutil.Must(t, err)

	var wg sync.WaitGroup
	halfway := make(chan struct{}, len(writers))
	for n, guest := range writers {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(n)))
			for i := range 200 {
				if i == 100 {
					halfway <- struct{}{}
				}
				// no other writer uses this sector
				sector := int64(random.IntN(nbd.MaxRequest/512/len(writers))*len(writers) + n)
				if err := guest.Write(bytes.Repeat([]byte{byte(2 + i)}, 512), sector*512); err != nil {
					t.Error(err)
				}
			}
		})
	}
	<-halfway
	testutil.Must(t, w.Copy(old, 0, false))
	wg.Wait()
	testutil.Must(t, m.Flush())
	if !w.Written(0, nbd.MaxRequest) || w.Written(nbd.MaxRequest, 4096) {
		t.Error("the window did not record the guest's writes")
	}
	if !bytes.Equal(p.content("local"), p.content("remote")) {
		t.Error("the replica differs")
	}
}
