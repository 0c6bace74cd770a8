package guard

import (
	"io"
	"os"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// markerPollInterval is how often the guard (the node's self-fencing daemon) reads each fence marker while a guest is
// frozen.
const markerPollInterval = 250 * time.Millisecond

// markerReader reads fence markers outside the loop. A fence marker is a file on shared storage, like SBD's poison
// pill. Another node writes this node's new epoch (a counter that rises each time the node is fenced) into it before it
// starts one of this node's guests. A read can hang for as long as its storage does, so each path has at most one read
// in progress, and nothing waits for it.
type markerReader struct {
	epochs chan<- uint64 // received by the loop
	done   <-chan struct{}

	mu   sync.Mutex
	busy map[string]bool
	last map[string]time.Time
}

func newMarkerReader(epochs chan<- uint64, done <-chan struct{}) *markerReader {
	return &markerReader{epochs: epochs, done: done, busy: map[string]bool{}, last: map[string]time.Time{}}
}

// poll starts a read of each path that is due and has none in progress.
func (p *markerReader) poll(paths []string, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, path := range paths {
		if p.busy[path] || now.Sub(p.last[path]) < markerPollInterval {
			continue
		}
		p.busy[path], p.last[path] = true, now
		// Not waited for when the guard exits, because a read from a dead storage may never return.
		go p.read(path)
	}
}

func (p *markerReader) read(path string) {
	epoch, ok := readMarker(path)
	p.mu.Lock()
	p.busy[path] = false
	p.mu.Unlock()
	if !ok {
		return
	}
	select {
	case p.epochs <- epoch:
	case <-p.done:
	}
}

// readMarker returns the epoch in a fence marker. ok is false if the file is missing, unreadable or incomplete.
func readMarker(path string) (epoch uint64, ok bool) {
	f, err := os.Open(path)
	if err != nil {
		return 0, false
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, lease.MaxFenceMarker))
	if err != nil {
		return 0, false
	}
	return lease.ParseFenceMarker(b)
}
