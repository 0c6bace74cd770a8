package qga

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"
)

// endlessAgent is a guest agent that sends an unterminated {"return": "xxxx… after the sync, or immediately if
// skipsSync is set.
type endlessAgent struct {
	net.Conn
	skipsSync bool
	synced    int
	sent      int
	answer    bytes.Buffer
}

func (e *endlessAgent) Write(b []byte) (int, error) {
	if e.synced++; e.synced == 1 && !e.skipsSync {
		var r struct{ Arguments struct{ ID int64 } }
		_ = json.Unmarshal(bytes.Trim(b, "\xff\n"), &r)
		fmt.Fprintf(&e.answer, "\xff{\"return\": %d}\n{\"return\": \"", r.Arguments.ID)
	}
	return len(b), nil
}

func (e *endlessAgent) Read(b []byte) (int, error) {
	if e.answer.Len() > 0 {
		return e.answer.Read(b)
	}
	for i := range b {
		b[i] = 'x'
	}
	e.sent += len(b)
	return len(b), nil
}

func (e *endlessAgent) Close() error                { return nil }
func (e *endlessAgent) SetDeadline(time.Time) error { return nil }

func TestAGuestCannotFillTheHostsMemory(t *testing.T) {
	e := &endlessAgent{}
	c := New(func(context.Context) (net.Conn, error) { return e, nil })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := c.Call(ctx, "guest-info", nil, nil)
	if !errors.Is(err, io.ErrUnexpectedEOF) || e.sent > maxResponse+1<<16 {
		t.Errorf("%v after %d bytes", err, e.sent)
	}
}

func TestEndlessGarbageIsBounded(t *testing.T) {
	e := &endlessAgent{skipsSync: true}
	c := New(func(context.Context) (net.Conn, error) { return e, nil })
	if err := c.Ping(t.Context()); !errors.Is(err, ErrUnresponsive) || e.sent > maxGarbage+1<<16 {
		t.Errorf("%v after %d bytes", err, e.sent)
	}
}
