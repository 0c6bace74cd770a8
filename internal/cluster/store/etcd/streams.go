package etcd

import (
	"reflect"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// A member receives Raft messages over streams that it dials. etcd 3.7 means to close such a stream after
// ConnReadTimeout of silence, but sets that on the http.Transport's Dial, which its DialContext overrides. A stream
// would then wait for TCP's next retransmission after an outage, which can take as long again as the outage, and a
// stream with a single path would wait for that path. verifyDialed replaces the dialer. etcd has no setting for it, so
// it depends on the pinned version's internals; TestASilentStreamIsClosed fails if they change.

const (
	// readerStarted is what a stream's goroutine logs before it dials for the first time.
	readerStarted = "started stream reader with remote peer"
	// maxHold releases the streams of a member whose start fails, since etcd waits for them before it returns the
	// error.
	maxHold = 10 * time.Second
)

// privateField returns an unexported field of a struct, or nil.
func privateField(of reflect.Value, name string) any {
	if of.Kind() != reflect.Struct {
		return nil
	}
	field := of.FieldByName(name)
	if !field.IsValid() {
		return nil
	}
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Interface()
}

// holdStreams returns a logger that keeps streams from dialing until release is closed: etcd starts them before it
// returns the server.
func holdStreams(logger *zap.Logger, release <-chan struct{}) *zap.Logger {
	return zap.New(zapcore.NewTee(logger.Core(), streamGate{zapcore.NewNopCore(), release}))
}

type streamGate struct {
	zapcore.Core
	release <-chan struct{}
}

// Enabled implements zapcore.Core.
func (streamGate) Enabled(level zapcore.Level) bool { return level == zapcore.InfoLevel }

// With implements zapcore.Core.
func (g streamGate) With([]zapcore.Field) zapcore.Core { return g }

// Check implements zapcore.Core.
func (g streamGate) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.Message == readerStarted {
		select {
		case <-g.release:
		case <-time.After(maxHold):
		}
	}
	return checked
}
