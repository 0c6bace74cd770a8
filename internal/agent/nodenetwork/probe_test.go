package nodenetwork

import (
	"context"
	"net"
	"testing"
)

func TestFullSegmentsCountAsCarriedOnlyIfThePeerReacts(t *testing.T) {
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
