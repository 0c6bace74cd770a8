package nbd

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// watchedDisk records any read outside its content.
type watchedDisk struct {
	*bytes.Reader
	outside atomic.Bool
}

func (d *watchedDisk) ReadAt(p []byte, at int64) (int, error) {
	if at < 0 || at > d.Size()-int64(len(p)) {
		d.outside.Store(true)
	}
	return d.Reader.ReadAt(p, at)
}

// No client can make a server read outside of its disk, or make a relay accept a write that is not in whole sectors.
func FuzzServers(f *testing.F) {
	name := RelayExport("a", 4096, true)
	hello := wire(uint32(0), uint64(magicOption), uint32(optGo), uint32(len(name)+6), uint32(len(name)), name,
		uint16(0))
	for _, command := range []uint16{cmdRead, cmdWrite, cmdWriteZeroes, cmdFlush, cmdStatus, cmdDisconnect} {
		for _, offset := range []uint64{0, 1, 4096} {
			f.Add(wire(hello, uint32(magicRequest), uint16(0), command, uint64(1), offset, uint32(sector),
				make([]byte, sector)))
		}
	}
	content := make([]byte, 4096)
	f.Fuzz(func(t *testing.T, stream []byte) {
		disk := &watchedDisk{Reader: bytes.NewReader(content)}
		_ = ServeReadOnly(script(stream), disk, disk.Size())
		if disk.outside.Load() {
			t.Error("the server read outside of the disk")
		}
		relay := NewRelay()
		ours, replica := net.Pipe()
		go io.Copy(io.Discard, replica)
		silent := relay.Forward(map[string]io.ReadWriteCloser{"a": ours}, time.Hour)
		served := make(chan struct{})
		go func() { relay.Serve(script(stream)); close(served) }()
		select {
		case <-served:
		case <-silent.Done(): // the request was for another disk, and is held
		}
		silent.Close()
		relay.Close()
		for _, q := range relay.held {
			if q.offset < 0 || q.offset%sector != 0 || q.length%sector != 0 {
				t.Errorf("the relay holds %d bytes at %d", q.length, q.offset)
			}
		}
		relay.Release()
	})
}
