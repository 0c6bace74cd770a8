package doctor

import (
	"context"
	"errors"
	"sync"
	"time"

	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// Timeout bounds an examination. A healthy node needs about a second.
const Timeout = 6 * time.Second

// startupGrace is how long an unresponsive service is retried, since it may still be starting after a boot.
const startupGrace = 2 * time.Second

// Retry calls try until it gets a response, for at most two seconds.
func Retry(ctx context.Context, try func() (noResponse bool)) {
	wait.Retry(ctx, startupGrace, startupGrace/20, try)
}

// Check is one part of an examination.
type Check struct {
	What string // names the check in messages, such as "clock"
	// Do runs the check and returns a function that records the result. It should return when ctx is done, and is
	// abandoned if it does not.
	Do func(ctx context.Context) (record func(*core.Node), err error)
}

// Examine runs all checks concurrently. Those that fail or exceed limit are listed in the result's Unchecked.
func Examine(ctx context.Context, limit time.Duration, checks []Check) core.Node {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	records := make([]func(*core.Node), len(checks))
	var wg sync.WaitGroup
	for i, l := range checks {
		wg.Go(func() {
			record, err := storage.CallOrAbandon(ctx, func() (func(*core.Node), error) { return l.Do(ctx) },
				func(cause error) error { return cause })
			if errors.Is(err, context.DeadlineExceeded) {
				err = errors.New("no response within " + limit.String())
			}
			if err != nil {
				record = func(n *core.Node) {
					n.Unchecked = append(n.Unchecked, core.Unchecked{What: l.What, Why: err.Error()})
				}
			}
			records[i] = record
		})
	}
	wg.Wait()
	n := core.Node{}
	for _, record := range records {
		record(&n)
	}
	return n
}
