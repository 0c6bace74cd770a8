package events

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// put returns an event for a key with the given creation and modification revisions.
func put(key, value string, created, at int64) store.Event {
	return store.Event{Key: key, Value: []byte(value), CreateRevision: created, ModRevision: at}
}

func deleted(key string, at int64) store.Event {
	return store.Event{Key: key, ModRevision: at, Deleted: true}
}

func formatEvents(events []api.Event) string {
	var out []string
	for _, e := range events {
		out = append(out, strings.TrimSpace(fmt.Sprint(e.Revision, " ", e.Kind, " ", e.ID, " ", e.Change, " ", e.Node)))
	}
	return strings.Join(out, "\n")
}

func TestEachChangeYieldsOneEvent(t *testing.T) {
	const on1, on2 = "config/nodes/n1/qemu-server/100.conf", "config/nodes/n2/qemu-server/100.conf"
	j := New(nil)
	j.Observe(time.Now(), []store.Event{
		put(on1, "", 3, 3), put("live/n1", `{"boot_id":"a","seq":1}`, 4, 9),
		put("ha/idle/n1", `{"guests":[100]}`, 5, 5),
	})
	if events, now, lost := j.Since(9); len(events) > 0 || now != 9 || lost {
		t.Fatalf("initial events %s, up to %d, lost %v", formatEvents(events), now, lost)
	}
	next := j.Next()
	j.Observe(time.Now(), []store.Event{
		put("live/n1", `{"boot_id":"a","seq":2}`, 4, 10), put("applied/n1/1", "", 10, 10),
	})
	select {
	case <-next:
		t.Error("a renewal wakes readers")
	default:
	}
	for _, batch := range [][]store.Event{
		{deleted("ha/idle/n1", 11)},
		{deleted(on1, 12), put(on2, "", 12, 12)},
		{put(on1, "", 13, 13), deleted(on2, 13)},
		{put("config/nodes/n1/qemu-server/101.conf", "", 14, 14), put("config/storage.cfg", "", 2, 15)},
		{put("live/n1", `{"boot_id":"a","seq":3,"fenced":true}`, 4, 16)},
		{
			put("ha/service/vm:100", `{}`, 17, 17), put("ha/service/vm:900", `{}`, 17, 17),
			put("ha/manager", "{}", 1, 17),
		},
		{deleted(on1, 18), deleted("ha/service/vm:100", 18), put("replication/100-0", "{}", 1, 18)},
		{put("task/n2", `[{"upid":"UPID:a"},{"upid":"UPID:b","ended":true,"exitstatus":"OK"}]`, 1, 18)},
		{put("node/n2", "{}", 20, 20), put("ha/request/n3", "{}", 19, 19)}, // in key order, as after a reload
	} {
		j.Observe(time.Now(), batch)
	}
	select {
	case <-next:
	default:
		t.Error("readers were not woken")
	}
	events, now, lost := j.Since(9)
	want := strings.TrimSpace(`
11 guest 100 state n1
12 guest 100 moved n2
13 guest 100 moved n1
14 guest 101 created n1
15 config storage.cfg changed
16 node n1 state
17 guest 100 state n1
17 ha manager changed
18 guest 100 deleted n1
18 replication 100-0 state
18 task UPID:a started n2
18 task UPID:b ended n2
19 node n3 state
20 node n2 created`)
	if diff := cmp.Diff(want, formatEvents(events)); diff != "" || now != 20 || lost {
		t.Errorf("up to %d, lost %v:\n%s", now, lost, diff)
	}
	if events, _, lost := j.Since(17); len(events) != 6 || lost {
		t.Errorf("events after revision 17: %s", formatEvents(events))
	}
	if _, _, lost := j.Since(8); !lost {
		t.Error("events before the initial list are not reported as lost")
	}
}

func TestSlowReaderIsNotifiedOfLostEvents(t *testing.T) {
	j := New(nil)
	j.Observe(time.Now(), []store.Event{put(model.ClusterKey, "", 1, 1)})
	early, _, _ := j.Since(1)
	for r := int64(2); r < 20_000; r++ {
		j.Observe(time.Now(), []store.Event{put("config/a", "", 1, r), put("config/b", "", 1, r)})
		if r == 100 {
			early, _, _ = j.Since(1)
		}
	}
	if len(early) != 198 || early[0].Revision != 2 || early[197].Revision != 100 {
		t.Error("events were modified after they were returned")
	}
	events, now, lost := j.Since(1)
	if !lost || now != 19_999 || len(events) < retained || len(events) > 3*retained {
		t.Errorf("%d events up to %d, lost %v", len(events), now, lost)
	}
	if _, _, lost := j.Since(events[0].Revision - 1); lost || events[1].Revision != events[0].Revision {
		t.Error("the oldest revision is incomplete")
	}
}

func TestAContainersEventsHaveItsType(t *testing.T) {
	const ct, vm = "config/nodes/n1/lxc/100.conf", "config/nodes/n1/qemu-server/100.conf"
	j := New(nil)
	j.Observe(time.Now(), []store.Event{put(ct, "", 1, 1)})
	for _, e := range []store.Event{put("ha/service/ct:100", "{}", 2, 2), deleted(ct, 3), put(vm, "", 4, 4)} {
		j.Observe(time.Now(), []store.Event{e})
	}
	events, _, _ := j.Since(1)
	if len(events) != 3 || events[0].Type != "lxc" || events[1].Type != "lxc" || events[2].Type != "" {
		t.Errorf("got %+v", events)
	}
}
