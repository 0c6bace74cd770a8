package rest

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

func TestProxiedConnectionTimesOutWithoutReader(t *testing.T) {
	near, far := net.Pipe()
	defer far.Close()
	defer near.Close()
	if _, err := (timeoutConn{
		near, 10 * time.Millisecond,
	}).Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v", err)
	}
}
