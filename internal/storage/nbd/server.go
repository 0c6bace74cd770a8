package nbd

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
)

// serverReads is the number of reads that [ServeReadOnly] has in progress for one connection.
const serverReads = 8

// ServeReadOnly exports a disk of size bytes under any name, until the client disconnects. The client is not trusted.
// It gets EIO for a read that fails. ServeReadOnly closes conn.
func ServeReadOnly(conn net.Conn, disk io.ReaderAt, size int64) error {
	defer conn.Close()
	if err := serverHandshake(conn, size); err != nil {
		return err
	}
	var (
		reads   sync.WaitGroup
		writing sync.Mutex
		slots   = make(chan struct{}, serverReads)
	)
	defer reads.Wait()
	for {
		var r struct {
			Magic          uint32
			Flags, Command uint16
			Cookie, Offset uint64
			Length         uint32
		}
		switch err := binary.Read(conn, binary.BigEndian, &r); {
		case err != nil:
			return err
		case r.Magic == magicRequest && r.Command == cmdDisconnect:
			return nil
		case r.Magic != magicRequest || r.Command != cmdRead:
			return errors.New("the NBD client sent a request other than a read")
		}
		slots <- struct{}{}
		reads.Go(func() {
			defer func() { <-slots }()
			data, errno := readRange(disk, size, r.Offset, r.Length)
			reply := net.Buffers{encode(uint32(magicSimple), uint32(errno), r.Cookie), data}
			writing.Lock()
			defer writing.Unlock()
			if _, err := reply.WriteTo(conn); err != nil {
				conn.Close() // this ends the loop
			}
		})
	}
}

func readRange(disk io.ReaderAt, size int64, offset uint64, length uint32) ([]byte, syscall.Errno) {
	if length > MaxRequest || offset > uint64(size) || uint64(length) > uint64(size)-offset {
		return nil, syscall.EINVAL
	}
	data := make([]byte, length)
	if n, _ := disk.ReadAt(data, int64(offset)); n < len(data) {
		return nil, syscall.EIO
	}
	return data, 0
}

// serverHandshake is the server's side of the handshake. It supports only the option that selects an export.
func serverHandshake(conn net.Conn, size int64) error {
	const (
		infoExport, infoBlockSize uint16 = 0, 3
		readOnly                  uint16 = 1<<0 | 1<<1
	)
	return negotiate(conn, conn, func(option uint32, _ []byte, reply replyEncoder) ([]byte, bool) {
		if option != optGo {
			return nil, false
		}
		return encode(reply(repInfo, infoExport, size, readOnly),
			reply(repInfo, infoBlockSize, uint32(1), uint32(4096), uint32(MaxRequest)), reply(repAck)), true
	})
}

// replyEncoder encodes one reply to an option.
type replyEncoder func(kind uint32, fields ...any) []byte

// negotiate answers a client's options until handle says that one was the last. An answer of nil is "unsupported".
func negotiate(
	out io.Writer, in io.Reader, handle func(option uint32, data []byte, reply replyEncoder) (answer []byte, last bool),
) error {
	if _, err := out.Write(
		encode(uint64(magicServer), uint64(magicOption), uint16(fixedNewstyle|noZeroes)),
	); err != nil {
		return err
	}
	if _, err := io.CopyN(io.Discard, in, 4); err != nil { // the client's flags
		return err
	}
	for {
		var option struct {
			Magic        uint64
			Kind, Length uint32
		}
		if err := binary.Read(in, binary.BigEndian, &option); err != nil {
			return err
		}
		if option.Magic != magicOption || option.Length > maxOptionReply {
			return errors.New("the NBD client sent a malformed option")
		}
		data := make([]byte, option.Length)
		if _, err := io.ReadFull(in, data); err != nil {
			return err
		}
		reply := func(kind uint32, fields ...any) []byte {
			data := encode(fields...)
			return encode(uint64(magicOptReply), option.Kind, kind, uint32(len(data)), data)
		}
		answer, last := handle(option.Kind, data, reply)
		if answer == nil {
			answer = reply(repErr | 1)
		}
		if _, err := out.Write(answer); err != nil || last {
			return err
		}
	}
}

// encode joins integers and byte slices in network byte order.
func encode(fields ...any) (out []byte) {
	for _, f := range fields {
		out, _ = binary.Append(out, binary.BigEndian, f) // it fails only for other types
	}
	return out
}
