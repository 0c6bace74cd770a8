package wait_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/host/wait"
)

const (
	second = time.Second
	never  = time.Hour
)

var (
	errCause = errors.New("cause of the cancellation")
	errCheck = errors.New("failed check")
)

// inBubble runs a subtest with a fake clock, and a context that ends with errCause after cancelAt.
func inBubble(t *testing.T, name string, cancelAt time.Duration, f func(*testing.T, context.Context)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeoutCause(t.Context(), cancelAt, errCause)
			defer cancel()
			f(t, ctx)
		})
	})
}

func TestSleepEndsAfterDurationOrWithContext(t *testing.T) {
	for _, c := range []struct {
		name              string
		d, cancelAt, took time.Duration
		want              bool
	}{
		{"full duration", 2 * second, never, 2 * second, true},
		{"zero duration", 0, never, 0, true},
		{"negative duration", -second, never, 0, true},
		{"cancelled during the sleep", 2 * second, second, second, false},
		{"cancelled before", 2 * second, 0, 0, false},
		{"cancelled before a zero duration", 0, 0, 0, false},
	} {
		inBubble(t, c.name, c.cancelAt, func(t *testing.T, ctx context.Context) {
			began := time.Now()
			if got := wait.Sleep(ctx, c.d); got != c.want || time.Since(began) != c.took {
				t.Errorf("got %v after %v, want %v after %v", got, time.Since(began), c.want, c.took)
			}
		})
	}
}

func TestSleepOrWakeEndsAtFirstEvent(t *testing.T) {
	for _, c := range []struct {
		name                string
		d, wakeAt, cancelAt time.Duration
		want                bool
	}{
		{"duration", second, never, never, true},
		{"channel", never, second, never, true},
		{"context", never, never, second, false},
	} {
		inBubble(t, c.name, c.cancelAt, func(t *testing.T, ctx context.Context) {
			began := time.Now()
			if got := wait.SleepOrWake(ctx, c.d, time.After(c.wakeAt)); got != c.want || time.Since(began) != second {
				t.Errorf("got %v after %v, want %v after 1s", got, time.Since(began), c.want)
			}
		})
	}
}

func TestUntilPollsUntilDoneErrorOrCancellation(t *testing.T) {
	for _, c := range []struct {
		name           string
		cancelAt       time.Duration
		doneAt, failAt int             // the number of a check
		starts         []time.Duration // of the checks, which take 1 s each
		want           error
	}{
		{"done at once", never, 1, 0, []time.Duration{0}, nil},
		{"done later", never, 3, 0, []time.Duration{0, 3 * second, 6 * second}, nil},
		{"error", never, 0, 2, []time.Duration{0, 3 * second}, errCheck},
		{"done with an error", never, 1, 1, []time.Duration{0}, errCheck},
		{"cancelled during a sleep", 5 * second, 0, 0, []time.Duration{0, 3 * second}, errCause},
		{"cancelled before", 0, 0, 0, []time.Duration{0}, errCause},
		{"done although cancelled", 0, 1, 0, []time.Duration{0}, nil},
	} {
		inBubble(t, c.name, c.cancelAt, func(t *testing.T, ctx context.Context) {
			began := time.Now()
			var starts []time.Duration
			err := wait.Until(ctx, 2*second, func() (done bool, err error) {
				starts = append(starts, time.Since(began))
				time.Sleep(second)
				if len(starts) == c.failAt {
					err = errCheck
				}
				return len(starts) == c.doneAt, err
			})
			if !errors.Is(err, c.want) || !slices.Equal(starts, c.starts) {
				t.Errorf("got %v with checks at %v, want %v with checks at %v", err, starts, c.want, c.starts)
			}
		})
	}
}

func TestRetryStopsAtSuccessTimeoutOrCancellation(t *testing.T) {
	for _, c := range []struct {
		name              string
		timeout, cancelAt time.Duration
		failures          int
		starts            []time.Duration // of the attempts, which take 1 s each
	}{
		{"success at once", never, never, 0, []time.Duration{0}},
		{"success later", never, never, 2, []time.Duration{0, 3 * second, 6 * second}},
		{"timeout during a sleep", 2 * second, never, 9, []time.Duration{0, 3 * second}},
		{"timeout during an attempt", second / 2, never, 9, []time.Duration{0}},
		{"zero timeout", 0, never, 9, []time.Duration{0}},
		{"cancelled during a sleep", never, 5 * second, 9, []time.Duration{0, 3 * second}},
		{"cancelled before", never, 0, 9, []time.Duration{0}},
	} {
		inBubble(t, c.name, c.cancelAt, func(t *testing.T, ctx context.Context) {
			began := time.Now()
			var starts []time.Duration
			wait.Retry(ctx, c.timeout, 2*second, func() bool {
				starts = append(starts, time.Since(began))
				time.Sleep(second)
				return len(starts) <= c.failures
			})
			if !slices.Equal(starts, c.starts) {
				t.Errorf("got attempts at %v, want %v", starts, c.starts)
			}
		})
	}
}
