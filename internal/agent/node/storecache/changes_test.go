package storecache

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestChangesReportsTheDiffBetweenSnapshots(t *testing.T) {
	r := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	var now, seen Snapshot
	followed := map[string]int64{}
	for range 200 {
		touched := map[string]bool{}
		for range r.IntN(60) {
			now.rev++
			key := fmt.Sprintf("%c/%d", 'a'+r.IntN(3), r.IntN(1500))
			if touched[key] = true; r.IntN(4) == 0 {
				now.all = now.all.without(key)
			} else {
				now.all = now.all.with(&entry{kv: store.KV{Key: key, ModRevision: now.rev}})
			}
		}
		if r.IntN(20) == 0 { // a reload shares no chunk with the previous snapshot
			now.all = tableOf(list(now, ""))
		}
		for e := range now.Changes(seen, "b/") {
			if !touched[e.Key] {
				t.Fatalf("%s is reported, but did not change", e.Key)
			}
			if followed[e.Key] = e.ModRevision; e.Deleted {
				delete(followed, e.Key)
			}
		}
		seen = now
		want := map[string]int64{}
		for kv := range now.All("b/") {
			want[kv.Key] = kv.ModRevision
		}
		if diff := cmp.Diff(want, followed); diff != "" {
			t.Fatal(diff)
		}
	}
}

func TestDirsNamesEachDirectoryOnce(t *testing.T) {
	m, _, other := startCache(t, nil)
	m.awaitRevision(t,
		put(t, other, "n/a/1", "x", "n/a/2/3", "x", "n/a-b/1", "x", "n/a0/1", "x", "n/file", "x", "o/c/1", "x"))
	if diff := cmp.Diff([]string{"a-b", "a", "a0"}, slices.Collect(m.Snapshot().Dirs("n/"))); diff != "" {
		t.Error(diff)
	}
}

func TestASubscriberWakesOnlyForItsKeys(t *testing.T) {
	m := New(nil, nil, nil)
	changed, stop := m.Subscribe("a/", model.LivePrefix)
	defer stop()
	for i, c := range []struct {
		key, value string
		wakes      bool
	}{
		{"b/1", "x", false},
		{"a/1", "x", true},
		{model.LivePrefix + "n1", `{"seq":1}`, true},
		{model.LivePrefix + "n1", `{"seq":2}`, false},
	} {
		rev := int64(i + 1)
		m.apply(store.Batch{
			Revision: rev, Events: []store.Event{{Key: c.key, Value: []byte(c.value), ModRevision: rev}},
		})
		if woken := len(changed) > 0; woken != c.wakes {
			t.Errorf("%s = %s: woken %t", c.key, c.value, woken)
		} else if woken {
			<-changed
		}
	}
}
