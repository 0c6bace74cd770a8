package guest

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// dirtyTick is the interval at which pages are written.
const dirtyTick = 10 * time.Millisecond

const pageSize = 4096

// Dirtier writes to memory at a given rate, so that a live migration has something to copy. It uses no CPU time while
// the rate is 0.
type Dirtier struct {
	changed chan struct{} // holds one token after each Set

	mu   sync.Mutex
	rate int // MiB/s
	// mem comes from mmap, because Go's runtime would keep the old area while it allocates a new one, and a small guest
	// cannot hold both.
	mem       []byte
	next      int // offset of the page to write next
	remainder int // bytes carried over to the next step, less than a page
}

// NewDirtier returns a Dirtier with rate 0.
func NewDirtier() *Dirtier { return &Dirtier{changed: make(chan struct{}, 1)} }

// Set starts writing rate MiB/s, cycling through an area of size MiB. Rate 0 stops writing and frees the area.
func (d *Dirtier) Set(rate, size int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.next, d.remainder = 0, 0
	if rate == 0 {
		size = 0
	}
	err := d.resize(size << 20)
	if err != nil {
		rate = 0
	}
	d.rate = rate
	select {
	case d.changed <- struct{}{}:
	default: // the token of an earlier Set is still there
	}
	return err
}

// Randomize fills the area with data that a migration cannot compress. Otherwise its pages are almost all zeros.
func (d *Dirtier) Randomize() {
	d.mu.Lock()
	defer d.mu.Unlock()
	var source rand.PCG
	for rest := d.mem; len(rest) > 0; rest = rest[8:] {
		binary.LittleEndian.PutUint64(rest, source.Uint64())
	}
}

// Load fills the area from the start of a disk, bypassing the page cache.
func (d *Dirtier) Load(disk string) error {
	f, err := os.OpenFile(disk, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	d.mu.Lock()
	defer d.mu.Unlock()
	_, err = io.ReadFull(f, d.mem)
	return err
}

func (d *Dirtier) resize(size int) (err error) {
	if len(d.mem) == size {
		return nil
	}
	if d.mem != nil {
		if err := unix.Munmap(d.mem); err != nil {
			return fmt.Errorf("free dirty-memory buffer: %w", err)
		}
		d.mem = nil
	}
	if size == 0 {
		return nil
	}
	if d.mem, err = unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS); err != nil {
		return fmt.Errorf("allocate %d MiB dirty-memory buffer: %w", size>>20, err)
	}
	return nil
}

// Rate returns the rate and the size of the area in MiB.
func (d *Dirtier) Rate() (rate, size int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rate, len(d.mem) >> 20
}

// Run writes until ctx is done.
func (d *Dirtier) Run(ctx context.Context) {
	tick := time.NewTicker(dirtyTick)
	defer tick.Stop()
	tick.Stop() // until a rate is set
	last := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.changed:
			last = time.Now()
			if rate, _ := d.Rate(); rate == 0 {
				tick.Stop()
			} else {
				tick.Reset(dirtyTick)
			}
		case now := <-tick.C:
			d.step(now.Sub(last))
			last = now
		}
	}
}

// step writes the pages that are due for the elapsed time, but at most the whole area once, so it does not catch up
// after a pause.
func (d *Dirtier) step(elapsed time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.mem) == 0 {
		return
	}
	want := d.remainder + int(float64(d.rate<<20)*elapsed.Seconds())
	want = min(want, len(d.mem))
	for ; want >= pageSize; want -= pageSize {
		d.mem[d.next]++
		if d.next += pageSize; d.next >= len(d.mem) {
			d.next = 0
		}
	}
	d.remainder = want
}
