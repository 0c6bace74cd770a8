package qemumigrate

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/host/wait"
)

// rateLimitSleep is the longest time for which QEMU sleeps to keep to a bandwidth limit.
const rateLimitSleep = 100 * time.Millisecond

// switchToPostcopy pauses the guest and switches to post-copy. The explicit stop is required: if QEMU pauses the guest
// itself, it also resumes it when the switch fails, although the target may already have everything.
func (m monitor) switchToPostcopy(ctx context.Context, limited bool) error {
	if limited {
		// Do not limit the data that the paused guest waits for.
		if err := m.do(ctx, "migrate-set-parameters", map[string]any{"max-bandwidth": 0}, nil); err != nil {
			return err
		}
		if !wait.Sleep(ctx, rateLimitSleep) {
			return context.Cause(ctx)
		}
	}
	if err := m.do(ctx, "stop", nil, nil); err != nil {
		return err
	}
	return m.do(ctx, "migrate-start-postcopy", nil, nil)
}

// streamSocket is QEMU's name for the socket of the memory stream in post-copy.
const streamSocket = "sauh-migration"

// fdAddress returns the arguments of migrate and migrate-incoming for a socket that was passed to QEMU.
func fdAddress(name string) map[string]any {
	return channel(map[string]any{"transport": "socket", "type": "fd", "str": name})
}

// accept makes the target listen through the post-copy tunnel, which hides broken connections from QEMU.
func (m monitor) accept(ctx context.Context, q QEMU, hosts []string, key string) (PrepareResponse, error) {
	addresses, err := q.Accept(ctx, streamSocket, key, hosts)
	if err != nil {
		return PrepareResponse{}, err
	}
	return PrepareResponse{Addresses: addresses}, m.incoming(ctx, fdAddress(streamSocket))
}

// connect opens the source's side of the post-copy tunnel, and returns the arguments for migrate.
func (s *source) connect(ctx context.Context) (map[string]any, error) {
	return fdAddress(streamSocket), s.qemu.Connect(ctx, streamSocket, s.key, s.prepared.Addresses)
}
