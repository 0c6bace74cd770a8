package nodenetwork

import (
	"context"
	"net"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestMTUProbeSucceedsOnlyIfThePeerResponds(t *testing.T) {
	for _, arrives := range []bool{true, false} {
		conn, peer := net.Pipe()
		ctx, timeOut := context.WithCancel(t.Context())
		go func() {
			_, _ = peer.Read(make([]byte, 1))
			if arrives {
				_ = peer.Close()
			} else {
				timeOut()
			}
		}()
		if got := carriesFullSegments(ctx, conn); got != arrives {
			t.Errorf("got %v, want %v", got, arrives)
		}
		timeOut()
	}
}

func TestMTUProbeIsOneFullTCPSegment(t *testing.T) {
	const mss = 4000
	l := testutil.Value(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))(t)
	defer l.Close()
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			testutil.Must(t, syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, mss))
		})
	}}
	d.SetMultipathTCP(false)
	conn := testutil.Value(d.DialContext(t.Context(), "tcp", l.Addr().String()))(t)
	defer conn.Close()
	if got := segmentSize(conn); got > mss || got < mss-40 { // TCP options take up to 40 bytes
		t.Errorf("the probe has %d bytes, want a full segment of about %d", got, mss)
	}
}
