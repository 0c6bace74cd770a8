package fetch

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// server returns one byte per Read until it becomes unresponsive. As in net/http, Read ends with the request's context.
type server struct {
	ctx          context.Context //nolint:containedctx // it is the request's
	unresponsive bool
}

func (s *server) Read(b []byte) (int, error) {
	if s.unresponsive {
		<-s.ctx.Done()
	}
	return copy(b, "x"), s.ctx.Err()
}

func TestIdleTimeoutCountsOnlyTimeSpentInRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		body := &server{ctx: ctx}
		p := &idleReader{body: io.NopCloser(body), cancel: cancel}
		defer p.Close()
		for range 2 {
			if _, err := p.Read(make([]byte, 1)); err != nil {
				t.Fatalf("a slow storage is reported as a server timeout: %v", err)
			}
			time.Sleep(2 * idleTimeout)
		}
		body.unresponsive = true
		begin := time.Now()
		if _, err := p.Read(make([]byte, 1)); err == nil || time.Since(begin) != idleTimeout {
			t.Errorf("an unresponsive server: %v after %v", err, time.Since(begin))
		}
	})
}
