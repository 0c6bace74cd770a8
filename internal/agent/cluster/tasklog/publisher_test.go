package tasklog_test

import (
	"context"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/tasklog"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestTaskStartsAndEndsArePublished(t *testing.T) {
	n := agenttest.NewNode(t)
	started := func(err error) string {
		upid, failed := n.Agent.Tasks.Start(t.Context(), "test", "1", func(
			context.Context, *task.Task,
		) error {
			return err
		})
		testutil.Must(t, failed)
		return upid
	}
	old := started(nil)
	testutil.Must(t, n.Agent.Tasks.Wait(t.Context(), old))
	events := tasklog.New(tasklog.Deps{
		Node: "n1", Log: n.Agent.Log, Store: n.Member.Store, Cache: n.Member.Cache, Tasks: n.Agent.Tasks,
	})
	events.Runner(t.Context())
	publishes := func(want ...model.TaskEvent) {
		t.Helper()
		if !events.Publish(t.Context()) {
			t.Fatal("the events were not published")
		}
		n.Sync()
		if diff := cmp.Diff(string(state.MustJSON(want)), n.Get(model.TaskPrefix+"n1")); diff != "" {
			t.Error(diff)
		}
	}
	end := make(chan struct{})
	slow, err := n.Agent.Tasks.Start(t.Context(), "test", "2", func(context.Context, *task.Task) error {
		<-end
		return errors.New("disk failure")
	})
	testutil.Must(t, err)
	publishes(model.TaskEvent{UPID: slow})
	close(end)
	_ = n.Agent.Tasks.Wait(t.Context(), slow)
	publishes(model.TaskEvent{UPID: slow, Ended: true, ExitStatus: "disk failure"})
	quick := started(nil)
	testutil.Must(t, n.Agent.Tasks.Wait(t.Context(), quick))
	publishes(model.TaskEvent{UPID: quick}, model.TaskEvent{UPID: quick, Ended: true, ExitStatus: "OK"})
	before := n.Cluster.Revision()
	if !events.Publish(t.Context()) || n.Cluster.Revision() != before {
		t.Error("published events are published again")
	}
}
