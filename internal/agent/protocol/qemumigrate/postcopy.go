package qemumigrate

import (
	"context"
	"time"
)

// breath is as long as QEMU sleeps at most when it keeps to a limit of bandwidth.
const breath = 100 * time.Millisecond

// split stops the guest and switches to post-copy. The guest is stopped first and by a command, because QEMU lets a source that it
// stopped itself go on by itself when the switch fails, at a moment when the target may have everything.
func (m monitor) split(ctx context.Context, limited bool) error {
	if limited {
		// What the guest waits for is not held back.
		if err := m.do(ctx, "migrate-set-parameters", map[string]any{"max-bandwidth": 0}, nil); err != nil {
			return err
		}
		if err := sleep(ctx, breath); err != nil {
			return err
		}
	}
	if err := m.do(ctx, "stop", nil, nil); err != nil {
		return err
	}
	return m.do(ctx, "migrate-start-postcopy", nil, nil)
}

// streamSocket is QEMU's name for the socket over which a guest's memory comes or goes in post-copy.
const streamSocket = "sauh-migration"

// handed is the argument of migrate and migrate-incoming for a socket that QEMU was given.
func handed(name string) map[string]any {
	return channel(map[string]any{"transport": "socket", "type": "fd", "str": name})
}

// accept is listen for a stream that outlives broken connections. QEMU sees none of them.
func (m monitor) accept(ctx context.Context, q QEMU, hosts []string, key string) (PrepareAnswer, error) {
	addresses, err := q.Accept(ctx, streamSocket, key, hosts)
	if err != nil {
		return PrepareAnswer{}, err
	}
	return PrepareAnswer{Addresses: addresses}, m.incoming(ctx, handed(streamSocket))
}

// connect is the address for migrate of a stream that outlives broken connections.
func (s *source) connect(ctx context.Context) (map[string]any, error) {
	return handed(streamSocket), s.qemu.Connect(ctx, streamSocket, s.key, s.to.Addresses)
}
