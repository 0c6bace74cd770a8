package tpmproxy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

// gatedVolume reports its content at each flush, and blocks the flush until it receives a result.
type gatedVolume struct {
	content []byte
	flushes chan []byte
	results chan error
}

func (v *gatedVolume) Write(p []byte, offset int64) error {
	v.content = append(v.content[:offset], p...)
	return nil
}

func (v *gatedVolume) Flush() error {
	v.flushes <- bytes.Clone(v.content)
	return <-v.results
}

func socketPair(t *testing.T) (*net.UnixConn, int) {
	ends := testutil.Value(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0))(t)
	return owned(t, ends[0]), ends[1]
}

func owned(t *testing.T, fd int) *net.UnixConn {
	conn := testutil.Value(unixConn(fd))(t)
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestResponseIsHeldUntilTPMStateIsFlushed(t *testing.T) {
	const offset, length = 192, 4000 // the part ends on the second page
	state := make([]byte, 3*4096)
	binary.LittleEndian.PutUint32(state[tableAt:], offset)
	binary.LittleEndian.PutUint32(state[tableAt+4:], length)
	state[offset+length-1] = 7
	volume := &gatedVolume{flushes: make(chan []byte), results: make(chan error)}
	qemu, front := socketPair(t)
	tpm, back := socketPair(t)
	ended := make(chan error, 1)
	toQEMU, toTPM := owned(t, front), owned(t, back)
	go func() { ended <- Run(toQEMU, toTPM, bytes.NewReader(state), volume) }()

	guest, channel := socketPair(t)
	_, _, err := qemu.WriteMsgUnix([]byte("c"), unix.UnixRights(channel), nil)
	testutil.Must(t, errors.Join(err, unix.Close(channel)))
	one, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(4))
	_, _, _, _, err = tpm.ReadMsgUnix(one, rights)
	testutil.Must(t, err)
	messages := testutil.Value(unix.ParseSocketControlMessage(rights))(t)
	commands := owned(t, testutil.Value(unix.ParseUnixRights(&messages[0]))(t)[0])
	pending := func() (n int) {
		testutil.Must(t, testutil.Value(guest.SyscallConn())(t).Control(func(fd uintptr) {
			n = testutil.Value(unix.IoctlGetInt(int(fd), unix.SIOCINQ))(t)
		}))
		return n
	}
	exchange := func() {
		testutil.Value(guest.Write([]byte("q")))(t)
		testutil.Value(io.ReadFull(commands, one))(t)
		testutil.Value(commands.Write([]byte("r")))(t)
	}

	exchange()
	if saved := <-volume.flushes; !bytes.HasPrefix(saved, state[:offset+length]) || pending() > 0 {
		t.Errorf("%d bytes are being flushed, and the guest has %d", len(saved), pending())
	}
	volume.results <- nil
	testutil.Value(io.ReadFull(guest, one))(t)

	exchange() // an unchanged state is not written again
	testutil.Value(io.ReadFull(guest, one))(t)

	state[offset]++
	exchange()
	<-volume.flushes
	volume.results <- io.EOF
	if err := <-ended; err == nil || pending() > 0 {
		t.Errorf("after a failed flush, the result is %v, and the guest has %d bytes", err, pending())
	}
}
