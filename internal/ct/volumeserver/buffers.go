package volumeserver

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/wait"
)

// trimInterval is how long the memory of a burst of requests is kept.
const trimInterval = 5 * time.Second

// buffers limits and reuses the memory for the data of requests. It is outside the Go heap, where it would double the
// collector's goal and stay for minutes.
type buffers struct {
	budget *semaphore.Weighted

	mu sync.Mutex
	// unused has the buffers of each size, which is a power of two.
	unused map[int][][]byte
	// mapped is the size of all buffers, used or not.
	mapped int
}

func newBuffers() *buffers {
	return &buffers{budget: semaphore.NewWeighted(maxBytes), unused: map[int][][]byte{}}
}

// take returns n bytes, from 1 to maxRequest. It waits while too many are in use.
func (b *buffers) take(n uint32) []byte {
	size := page << bits.Len32((n-1)/page)
	_ = b.budget.Acquire(context.Background(), int64(size)) // it fails only with its context
	b.mu.Lock()
	defer b.mu.Unlock()
	if all := b.unused[size]; len(all) > 0 {
		b.unused[size] = all[:len(all)-1]
		return all[len(all)-1][:n]
	}
	if b.mapped += size; b.mapped > maxBytes {
		b.freeLocked()
	}
	buffer, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		buffer = make([]byte, size)
	}
	return buffer[:n]
}

func (b *buffers) put(buffer []byte) {
	size := cap(buffer)
	b.mu.Lock()
	b.unused[size] = append(b.unused[size], buffer[:size])
	b.mu.Unlock()
	b.budget.Release(int64(size))
}

// trim returns unused buffers to the kernel from time to time, until ctx ends.
func (b *buffers) trim(ctx context.Context) {
	for wait.Sleep(ctx, trimInterval) {
		b.free()
	}
}

func (b *buffers) free() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.freeLocked()
}

func (b *buffers) freeLocked() {
	for size, all := range b.unused {
		b.mapped -= size * len(all)
		for _, buffer := range all {
			_ = unix.Munmap(buffer) // it refuses one from the heap
		}
	}
	clear(b.unused)
}
