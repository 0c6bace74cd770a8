package resultcache

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func always(int) bool { return true }

// counter returns its call count after a delay.
type counter struct {
	mu    sync.Mutex
	calls int
	delay time.Duration
	err   error
}

func (c *counter) query(context.Context) (int, error) {
	c.mu.Lock()
	c.calls++
	n, delay, err := c.calls, c.delay, c.err
	c.mu.Unlock()
	time.Sleep(delay)
	return n, err
}

func (c *counter) times() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calls
}

func (c *counter) setDelay(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.delay = d
}

func TestConcurrentCallersShareOneQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Cache[int]
		c := counter{delay: 5 * time.Second}
		var all sync.WaitGroup
		for range 100 {
			all.Go(func() {
				if got, err := a.Get(t.Context(), always, c.query); got != 1 || err != nil {
					t.Errorf("got %d, %v", got, err)
				}
			})
		}
		all.Wait()
	})
}

func TestResultIsRefreshedAsItAges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Cache[int]
		c := counter{}
		for i, step := range []struct {
			sleep, delay time.Duration
			want         int
		}{
			{0, 0, 1},
			{FreshFor / 2, 0, 1},
			{FreshFor, 0, 2},                            // fast, so Get waits for it
			{2 * FreshFor, 4 * time.Second, 2},          // Get does not wait for the third query
			{4*time.Second + FreshFor/2, 0, 3},          // that was slow, so Get does not wait for the fourth
			{MaxAge + RefreshDelay, 4 * time.Second, 5}, // the fourth has expired
			{4 * time.Second, time.Second, 5},           // the fifth has not
		} {
			time.Sleep(step.sleep)
			c.setDelay(step.delay)
			if got, _ := a.Get(t.Context(), always, c.query); got != step.want {
				t.Errorf("step %d: got %d, want %d", i, got, step.want)
			}
			synctest.Wait() // let the background query start
		}
		time.Sleep(time.Minute)
	})
}

func TestSlowRefreshIsDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Cache[int]
		c := counter{delay: FreshFor}
		_, _ = a.Get(t.Context(), always, c.query)
		time.Sleep(FreshFor)
		got, _ := a.Get(t.Context(), always, c.query)
		if synctest.Wait(); got != 1 || c.times() != 1 {
			t.Errorf("got %d after %d concurrent queries", got, c.times())
		}
		time.Sleep(RefreshDelay)
		if synctest.Wait(); c.times() != 2 {
			t.Errorf("queried %d times shortly afterwards", c.times())
		}
		time.Sleep(time.Minute)
	})
}

func TestInvalidResultIsNotReturned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Cache[int]
		c := counter{delay: 3 * time.Second}
		go func() { _, _ = a.Get(t.Context(), always, c.query) }()
		time.Sleep(time.Second)
		if got, _ := a.Get(t.Context(), func(n int) bool { return n > 1 }, c.query); got != 2 {
			t.Errorf("got %d", got)
		}
		if got, _ := a.Get(t.Context(), func(int) bool { return false }, c.query); got != 3 {
			t.Errorf("want the result of a query that started after the call, got %d", got)
		}
	})
}

func TestErrorsAreNotCachedAndCancellationIsPerCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Cache[int]
		c := counter{err: errors.New("no answer")}
		if _, err := a.Get(t.Context(), always, c.query); err == nil {
			t.Error("no error")
		}
		c.err, c.delay = nil, time.Hour
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := a.Get(ctx, always, c.query); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		time.Sleep(2 * time.Hour)
	})
}
