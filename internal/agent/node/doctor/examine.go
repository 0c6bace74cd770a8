package doctor

import (
	"context"
	"errors"
	"sync"
	"time"

	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/storage"
)

// Limit is how long an examination takes at the most, but for a moment. A node that is well takes a second.
const Limit = 6 * time.Second

// starting is how long what does not answer is asked again: on a node that was just switched on it may be about to.
const starting = 2 * time.Second

// Patiently calls ask until that does not say any more that nobody answers, for two seconds at the most.
func Patiently(ctx context.Context, ask func() (silent bool)) {
	for began := time.Now(); ask() && time.Since(began) < starting; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(starting / 20):
		}
	}
}

// Look is one thing to look at.
type Look struct {
	What string // "the clock"
	// Do looks and returns what writes down what was seen. It should return when ctx is done, and is left to itself if it does not.
	Do func(ctx context.Context) (note func(*core.Node), err error)
}

// Examine looks at everything at the same time. What fails, or takes longer than limit, is among the Unseen.
func Examine(ctx context.Context, limit time.Duration, looks []Look) core.Node {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	notes := make([]func(*core.Node), len(looks))
	var wg sync.WaitGroup
	for i, l := range looks {
		wg.Go(func() {
			note, err := storage.Within(ctx, func() (func(*core.Node), error) { return l.Do(ctx) }, func(cause error) error { return cause })
			if errors.Is(err, context.DeadlineExceeded) {
				err = errors.New("no response within " + limit.String())
			}
			if err != nil {
				note = func(n *core.Node) { n.Unseen = append(n.Unseen, core.Unseen{What: l.What, Why: err.Error()}) }
			}
			notes[i] = note
		})
	}
	wg.Wait()
	n := core.Node{}
	for _, note := range notes {
		note(&n)
	}
	return n
}
