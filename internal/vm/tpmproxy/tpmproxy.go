// Package tpmproxy sits between QEMU and swtpm for a TPM whose state is replicated. swtpm then keeps its state in
// memory, and the proxy writes it to the volume through a storage daemon.
//
// Invariant: a TPM response reaches QEMU only after the resulting state is durable. swtpm's own flushes are not enough,
// because they can miss the last page of the state. Start reading with [Run].
package tpmproxy

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage/nbd"
)

// Export is the name of the volume on the storage daemon's NBD server.
const Export = "exported"

// MaxState is the size of a TPM's volume in bytes.
const MaxState = 4 << 20

// The header of swtpm's state has a table of parts with offset, length and capacity.
const tableAt, tableParts, partBytes = 12, 15, 12

// StateLength is how many bytes a TPM state must have according to its header.
func StateLength(state []byte) int {
	length := tableAt + tableParts*partBytes
	if len(state) < length {
		return length
	}
	for i := range tableParts {
		part := state[tableAt+i*partBytes:]
		if offset := int(binary.LittleEndian.Uint32(part)); offset != 0 {
			length = max(length, offset+int(binary.LittleEndian.Uint32(part[4:])))
		}
	}
	return length
}

// Main is Run for a process that has inherited, in this order, the control channels to QEMU and to swtpm, a connection
// to the NBD server, and the file with the state.
func Main(ctx context.Context) error {
	var conns [3]*net.UnixConn
	for i := range conns {
		var err error
		if conns[i], err = unixConn(3 + i); err != nil {
			return err
		}
	}
	volume, err := nbd.Open(ctx, conns[2], Export)
	if err != nil {
		return err
	}
	return errors.Join(Run(conns[0], conns[1], os.NewFile(uintptr(3+len(conns)), "state"), volume), volume.Close())
}

// unixConn takes over a descriptor.
func unixConn(fd int) (*net.UnixConn, error) {
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	if local, ok := conn.(*net.UnixConn); ok {
		return local, nil
	}
	return nil, errors.Join(errors.New("the descriptor is not a unix socket"), conn.Close())
}

// Volume is where the state is kept.
type Volume interface {
	Write(p []byte, offset int64) error
	Flush() error
}

type proxy struct {
	state  io.ReaderAt
	volume Volume
	ended  chan error

	mu    sync.Mutex
	saved []byte
}

// Run relays messages until a channel is closed or the volume fails. The caller must then exit, which closes the other
// channels.
func Run(qemu, tpm *net.UnixConn, state io.ReaderAt, volume Volume) error {
	p := &proxy{state: state, volume: volume, ended: make(chan error, 1)}
	p.connect(qemu, tpm)
	err := <-p.ended
	p.mu.Lock() // a save in progress is completed, and no other begins
	p.volume = nil
	p.mu.Unlock()
	if errors.Is(err, io.EOF) || errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.EPIPE) {
		return nil
	}
	return err
}

func (p *proxy) connect(qemu, tpm *net.UnixConn) {
	for _, pass := range []func(qemu, tpm *net.UnixConn) error{p.passRequests, p.passResponses} {
		go func() {
			select {
			case p.ended <- pass(qemu, tpm):
			default:
			}
		}()
	}
}

// passRequests also connects the channel for the guest's commands, which QEMU sends along with a request.
func (p *proxy) passRequests(qemu, tpm *net.UnixConn) error {
	data, rights := make([]byte, 16<<10), make([]byte, unix.CmsgSpace(4))
	for {
		n, m, _, _, err := qemu.ReadMsgUnix(data, rights)
		switch {
		case err != nil:
		case m > 0:
			err = p.passChannel(tpm, data[:n], rights[:m])
		default:
			_, err = tpm.Write(data[:n])
		}
		if err != nil {
			return err
		}
	}
}

// passChannel forwards a request, replacing the descriptor in rights with a channel to this proxy.
func (p *proxy) passChannel(tpm *net.UnixConn, request, rights []byte) error {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil || len(messages) != 1 {
		return errors.Join(errors.New("malformed control message"), err)
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) != 1 {
		return errors.Join(errors.New("malformed control message"), err)
	}
	guest, err := unixConn(fds[0])
	if err != nil {
		return err
	}
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(ends[1]) //nolint:errcheck // swtpm has its own copy
	ours, err := unixConn(ends[0])
	if err != nil {
		return err
	}
	p.connect(guest, ours)
	_, _, err = tpm.WriteMsgUnix(request, unix.UnixRights(ends[1]), nil)
	return err
}

func (p *proxy) passResponses(qemu, tpm *net.UnixConn) error {
	for data := make([]byte, 16<<10); ; {
		n, err := tpm.Read(data)
		if err == nil {
			err = p.save()
		}
		if err == nil {
			_, err = qemu.Write(data[:n])
		}
		if err != nil {
			return err
		}
	}
}

// save makes the state durable, if it has changed.
func (p *proxy) save() error {
	const sector = 512
	p.mu.Lock()
	defer p.mu.Unlock()
	state, err := p.read(sector)
	if err == nil {
		state, err = p.read((min(StateLength(state), MaxState) + sector - 1) / sector * sector)
	}
	switch {
	case p.volume == nil:
		return io.EOF
	case err != nil || bytes.Equal(state, p.saved):
		return err
	}
	for at := 0; at < len(state) && err == nil; at += nbd.MaxRequest {
		err = p.volume.Write(state[at:min(at+nbd.MaxRequest, len(state))], int64(at))
	}
	if err == nil {
		err = p.volume.Flush()
	}
	if err != nil {
		return fmt.Errorf("save the TPM state: %v", err) //nolint:errorlint // a closed connection is a failure here
	}
	p.saved = state
	return nil
}

// read returns the start of the state, padded with zeroes.
func (p *proxy) read(length int) ([]byte, error) {
	state := make([]byte, length)
	if _, err := p.state.ReadAt(state, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return state, nil
}
