package volumeserver

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// trimInterval is how long the memory of a burst of requests is kept.
const trimInterval = 5 * time.Second

// buffers has the unused buffers for the kernel's requests, whose number the kernel limits. They are outside the Go
// heap, so that they take only the pages that requests have touched, and do not raise the collector's goal.
type buffers struct {
	mu     sync.Mutex
	unused [][]byte
}

func (b *buffers) take() ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if last := len(b.unused) - 1; last >= 0 {
		buffer := b.unused[last]
		b.unused = b.unused[:last]
		return buffer, nil
	}
	return unix.Mmap(-1, 0, maxRequest+page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
}

func (b *buffers) put(buffer []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unused = append(b.unused, buffer)
}

// trim returns unused buffers to the kernel from time to time, until ctx ends.
func (b *buffers) trim(ctx context.Context) {
	for pause(ctx, trimInterval, nil) {
		b.free()
	}
}

func (b *buffers) free() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, buffer := range b.unused {
		_ = unix.Munmap(buffer) // it is a whole mapping
	}
	b.unused = nil
}
