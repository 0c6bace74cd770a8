package testbed

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
)

// taskNode answers polls of one task. It is unreachable for the first part of the task.
type taskNode struct {
	began             time.Time
	runs, unreachable time.Duration
	status            string
	polls             int
	minPoll           time.Duration // FastPoll if zero
}

func (n *taskNode) now() time.Duration { return time.Since(n.began) }

func (n *taskNode) RoundTrip(*http.Request) (*http.Response, error) {
	n.polls++
	if n.now() < n.unreachable {
		return nil, syscall.ECONNREFUSED
	}
	var task model.Task
	if n.now() >= n.runs {
		task.End, task.ExitStatus = 1, n.status
	}
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(map[string]any{"data": task})
	return w.Result(), err
}

// measure times the task on a simulated clock.
func (n *taskNode) measure(t *testing.T) (took time.Duration, err error) {
	synctest.Test(t, func(t *testing.T) {
		n.began = time.Now()
		c := client.New(client.Options{URL: "http://node", Transport: n})
		took, err = timeTask(t.Context(), c, n.now, cmp.Or(n.minPoll, FastPoll), func(*client.Client) (string, error) {
			return "UPID:n1:1:1:1:drain::root@pam:", nil
		})
	})
	return took, err
}

func TestTaskTimingIsAccurateToHalfThePollInterval(t *testing.T) {
	for runs := 3 * time.Millisecond; runs < 20*time.Second; runs += runs / 4 {
		n := taskNode{runs: runs, status: "OK"}
		took, err := n.measure(t)
		limit := min(max(runs/20, 2500*time.Microsecond), 25*time.Millisecond)
		if err != nil || (took-runs).Abs() > limit {
			t.Errorf("a task of %v took %v, want it within %v: %v", runs, took, limit, err)
		}
		if most := 30 + int(runs/(50*time.Millisecond)); n.polls > most {
			t.Errorf("a task of %v was polled %d times, want at most %d", runs, n.polls, most)
		}
	}
}

func TestTheSlowPollDoesNotSpeedUpForAShortTask(t *testing.T) {
	n := taskNode{runs: 200 * time.Millisecond, status: "OK", minPoll: SlowPoll}
	took, err := n.measure(t)
	if err != nil || (took-n.runs).Abs() > 25*time.Millisecond || n.polls > 5 {
		t.Errorf("took %v with %d polls, want 200ms within 25ms and at most 5 polls: %v", took, n.polls, err)
	}
}

func TestATimedTaskReportsItsFailure(t *testing.T) {
	n := taskNode{runs: time.Second, status: "no space left"}
	var failed *client.TaskError
	if _, err := n.measure(t); !errors.As(err, &failed) || err.Error() != n.status {
		t.Errorf("got %v, want the task's error", err)
	}
}

func TestATimedTaskSurvivesOnlyAShortOutageOfItsNode(t *testing.T) {
	n := taskNode{runs: 3 * time.Second, unreachable: 2 * time.Second, status: "OK"}
	if took, err := n.measure(t); err != nil || took < n.runs {
		t.Errorf("after a short outage: took %v, %v", took, err)
	}
	n.unreachable = time.Hour
	if _, err := n.measure(t); !client.IsUnreachable(err) {
		t.Errorf("after a long outage: got %v", err)
	}
}
