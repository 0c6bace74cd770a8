package network

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// pipeWithPaths has the number of paths that the network offered when it was dialed.
type pipeWithPaths struct {
	net.Conn
	paths int
}

func TestRedialerReplacesConnectionOnlyToGainSecondPath(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	server.Close() // only its certificate is needed
	synctest.Test(t, func(t *testing.T) {
		var networks, dials, replaced atomic.Int32
		d := Redialer{
			Dial: func(context.Context, string, string) (net.Conn, error) {
				dials.Add(1)
				near, far := net.Pipe()
				go func() {
					_, _ = io.Copy(io.Discard, tls.Server(far, &tls.Config{
						Certificates: server.TLS.Certificates, SessionTicketsDisabled: true,
					}))
				}()
				return pipeWithPaths{near, int(networks.Load())}, nil
			},
			TLS:     &tls.Config{InsecureSkipVerify: true},
			Replace: func(c net.Conn) { replaced.Add(1); _ = c.Close() },
			paths:   func(c net.Conn) int { return c.(pipeWithPaths).paths },
		}
		networks.Store(1)
		testutil.Value(d.DialContext(t.Context(), "tcp", "n2:8006"))(t)
		<-time.After(10 * time.Minute)
		if replaced.Load() != 0 || dials.Load() > 25 {
			t.Errorf("with one network: replaced %d times after %d dials", replaced.Load(), dials.Load())
		}

		networks.Store(2)
		<-time.After(maxPathCheckInterval + trialTimeout)
		if replaced.Load() != 1 {
			t.Errorf("with two networks again: replaced %d times", replaced.Load())
		}

		conn := testutil.Value(d.DialContext(t.Context(), "tcp", "n2:8006"))(t)
		before := dials.Load()
		<-time.After(10 * time.Minute)
		if replaced.Load() != 1 || dials.Load() != before {
			t.Errorf("with two paths: replaced %d times after %d trials", replaced.Load()-1, dials.Load()-before)
		}
		testutil.Must(t, conn.Close())
	})
}
