package testbed

import (
	"context"
	"math/rand/v2"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// SlowPoll is rare enough not to slow a migration down on two cores.
	SlowPoll = 50 * time.Millisecond
	// FastPoll is short enough to time a task of a few tens of milliseconds, such as a snapshot.
	FastPoll = 5 * time.Millisecond
)

// StartTask starts a task and returns its ID.
type StartTask func(*client.Client) (string, error)

// Task starts a task through a node and waits for its result.
func (b *Testbed) Task(ctx context.Context, node string, begin StartTask) error {
	ctx, cancel := context.WithTimeout(ctx, longTimeout)
	defer cancel()
	c := b.API(node)
	upid, err := begin(c)
	if err != nil {
		return err
	}
	return c.WaitTask(ctx, upid, nil, nil)
}

// TimeTask is like [Testbed.Task], and returns how long the task ran. minPoll is [SlowPoll] or [FastPoll].
func (b *Testbed) TimeTask(
	ctx context.Context, node string, minPoll time.Duration, begin StartTask,
) (time.Duration, error) {
	return timeTask(ctx, b.API(node), b.Now, minPoll, begin)
}

func timeTask(
	ctx context.Context, c *client.Client, now func() time.Duration, minPoll time.Duration, begin StartTask,
) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, longTimeout)
	defer cancel()
	since := now()
	upid, err := begin(c)
	if err != nil {
		return now() - since, err
	}
	_, end, err := awaitEnd(ctx, c, upid, now, minPoll)
	if client.IsUnreachable(err) { // WaitTask tolerates a short outage
		err = c.WaitTask(ctx, upid, nil, nil)
		end = now()
	}
	return end - since, err
}

// awaitEnd returns the finished task, its estimated end time and its error. If a poll fails, the task is zero. The
// polling interval is a tenth of the elapsed time, between minPoll and SlowPoll.
//
// The end is taken to be midway between two polls. With a random first pause, that is right on average.
func awaitEnd(
	ctx context.Context, c *client.Client, upid string, now func() time.Duration, minPoll time.Duration,
) (model.Task, time.Duration, error) {
	since := now()
	running := since
	for pause := rand.N(minPoll); ; pause = min(max((running-since)/10, minPoll), SlowPoll) {
		if !wait.Sleep(ctx, pause) {
			return model.Task{}, now(), ctx.Err()
		}
		t, err := c.Task(ctx, upid)
		if err != nil {
			return model.Task{}, now(), err
		}
		if t.End != 0 {
			return t, (running + now()) / 2, client.TaskResult(t)
		}
		running = now()
	}
}
