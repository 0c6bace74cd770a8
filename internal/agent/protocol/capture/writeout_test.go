package capture_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

func TestFreezeTimeoutExtendsWhileGuestFlushesData(t *testing.T) {
	const duration = 10 * time.Minute
	for name, tc := range map[string]struct {
		bytesPerSecond int64
		duration       time.Duration
		want           error
	}{
		"much dirty data":              {10 << 20, duration, nil},
		"a hung agent":                 {100 << 10, duration, qga.ErrUnresponsive},
		"a hung agent in a busy guest": {10 << 20, 2 * time.Hour, qga.ErrUnresponsive},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				inside, began := qgatest.Start(), time.Now()
				defer inside.Close()
				inside.Handle("guest-fsfreeze-freeze", func(json.RawMessage) (any, error) {
					time.Sleep(tc.duration)
					return 1, nil
				})
				agent := inside.Client()
				agent.FreezeLimit = func(ctx context.Context) (context.Context, context.CancelFunc) {
					return capture.WithWritebackTimeout(ctx, func(context.Context) int64 {
						return int64(time.Since(began).Seconds()) * tc.bytesPerSecond
					})
				}
				if _, err := agent.Freeze(t.Context()); !errors.Is(err, tc.want) {
					t.Errorf("got %v after %s, want %v", err, time.Since(began), tc.want)
				}
				time.Sleep(tc.duration) // the handler returns
			})
		})
	}
}
