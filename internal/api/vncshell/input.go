package vncshell

import (
	"io"
	"sync"
)

// maxQueuedInput is far more than a user types or pastes while a program is busy.
const maxQueuedInput = 256 << 10

// inputQueue holds input for the terminal. Writing never blocks, so a program that does not read its input stalls
// neither the display nor the detection of a disconnect. Like a terminal driver, it drops what does not fit.
type inputQueue struct {
	more chan struct{}

	mu     sync.Mutex
	queued []byte
}

func newInputQueue() *inputQueue { return &inputQueue{more: make(chan struct{}, 1)} }

func (q *inputQueue) add(text string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if text != "" && len(q.queued)+len(text) <= maxQueuedInput {
		q.queued = append(q.queued, text...)
		notify(q.more)
	}
}

// copyTo writes the input to the terminal until done is closed or a write fails.
func (q *inputQueue) copyTo(terminal io.Writer, done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-q.more:
		}
		q.mu.Lock()
		data := q.queued
		q.queued = nil
		q.mu.Unlock()
		if _, err := terminal.Write(data); err != nil {
			return
		}
	}
}
