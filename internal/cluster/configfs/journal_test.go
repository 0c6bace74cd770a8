package configfs

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/store"
)

func TestClusterLogListsTasks(t *testing.T) {
	const task = "UPID:n2:00000001:00000001:00000001:qmstart:100:joe@pve:"
	j := NewJournal(time.Unix(1, 0))
	notify := func(at int64, text string) {
		j.Observe(time.Unix(at, 0), []store.Event{{Key: "task/n2", Value: []byte(text), ModRevision: at}})
	}
	notify(2, `[{"upid":"UPID:old"}]`) // the initial list is not logged
	notify(3, `[{"upid":"`+task+`"}]`)
	notify(4,
		`[{"upid":"`+task+`","ended":true,"exitstatus":"OK"},{"upid":"`+task+`","ended":true,"exitstatus":"it burns"}]`)
	want := []line{
		{
			UID: 4, Time: 4, Priority: 3, Tag: "task", Node: "n2", User: "joe@pve",
			Message: "end task " + task + " it burns",
		},
		{UID: 4, Time: 4, Priority: 6, Tag: "task", Node: "n2", User: "joe@pve", Message: "end task " + task + " OK"},
		{UID: 3, Time: 3, Priority: 6, Tag: "task", Node: "n2", User: "joe@pve", Message: "starting task " + task},
	}
	if diff := cmp.Diff(want, j.lines()); diff != "" {
		t.Error(diff)
	}
}
