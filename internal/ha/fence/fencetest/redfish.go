package fencetest

import (
	"context"
	"net"
	"net/http"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
)

// StartRedfish serves b on loopback until the test ends.
func StartRedfish(t *testing.T, b *bmc.Redfish) (address, fingerprint string) {
	t.Helper()
	return StartHandler(t, b)
}

// StartHandler serves h with TLS on loopback until the test ends.
func StartHandler(t *testing.T, h http.Handler) (address, fingerprint string) {
	t.Helper()
	cert, fingerprint, err := bmc.Certificate("bmc", net.IPv4(127, 0, 0, 1))
	if err != nil {
		t.Fatal(err)
	}
	var lc net.ListenConfig
	l, err := lc.Listen(t.Context(), "tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := bmc.Serve(h, cert)
	done := make(chan struct{})
	go func() { defer close(done); _ = server.ServeTLS(l, "", "") }()
	t.Cleanup(func() { _ = server.Close(); <-done })
	return l.Addr().String(), fingerprint
}

// FakeMachine is an in-memory bmc.Machine.
type FakeMachine struct {
	// ID is its system UUID.
	ID string

	mu       sync.Mutex
	off      bool // guarded by mu
	commands int  // guarded by mu
}

// On reports whether the machine has power.
func (b *FakeMachine) On() bool { b.mu.Lock(); defer b.mu.Unlock(); return !b.off }

// PowerOff powers the machine off.
func (b *FakeMachine) PowerOff(context.Context) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.off = true
	b.commands++
	return nil
}

// PowerOn powers the machine on.
func (b *FakeMachine) PowerOn(context.Context) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.off = false
	b.commands++
	return nil
}

// UUID returns the system UUID.
func (b *FakeMachine) UUID() string { return b.ID }

// Commands returns the number of power commands received.
func (b *FakeMachine) Commands() int { b.mu.Lock(); defer b.mu.Unlock(); return b.commands }
