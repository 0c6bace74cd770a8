package agent

import (
	"context"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/core/model"
)

func TestTheClusterHearsWhichTasksBeganAndEnded(t *testing.T) {
	n := newNode(t)
	started := func(err error) string {
		upid, failed := n.a.tasks.Start(t.Context(), "test", "1", func(context.Context, *task.Task) error { return err })
		must(t, failed)
		return upid
	}
	old := started(nil)
	must(t, n.a.tasks.Wait(t.Context(), old))
	news := newTaskNews(taskNewsDeps{node: "n1", log: n.a.log, st: n.m.st, mirror: n.m.mirror, tasks: n.a.tasks})
	news.runner(t.Context())
	tells := func(want ...model.TaskNews) {
		t.Helper()
		if !news.tell(t.Context()) {
			t.Fatal("not told")
		}
		n.follow()
		if diff := cmp.Diff(string(mustJSON(want)), n.get(model.TaskPrefix+"n1")); diff != "" {
			t.Error(diff)
		}
	}
	end := make(chan struct{})
	slow, err := n.a.tasks.Start(t.Context(), "test", "2", func(context.Context, *task.Task) error { <-end; return errors.New("it burns") })
	must(t, err)
	tells(model.TaskNews{UPID: slow})
	close(end)
	_ = n.a.tasks.Wait(t.Context(), slow)
	tells(model.TaskNews{UPID: slow, Ended: true, ExitStatus: "it burns"})
	quick := started(nil)
	must(t, n.a.tasks.Wait(t.Context(), quick))
	tells(model.TaskNews{UPID: quick}, model.TaskNews{UPID: quick, Ended: true, ExitStatus: "OK"})
	before := n.cluster.Revision()
	if !news.tell(t.Context()) || n.cluster.Revision() != before {
		t.Error("what was told is told again")
	}
}
