package health

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestOnlyANewProbeShowsThatAStorageResponds(t *testing.T) {
	runNode(t, func(w *world, n *Node) {
		w.do(func() { w.result["iso"] = errors.New("read-only file system") })
		n.Set([]Target{{Name: "nas"}, {Name: "ceph"}, {Name: "tank"}, {Name: "iso"}}, nil)
		time.Sleep(time.Minute + time.Second)
		w.do(func() { w.hangs["nas"], w.result["ceph"] = true, errors.New("timed out") })
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		got := n.Unresponsive(ctx, []string{"nas", "ceph", "tank", "iso", "unwatched"})
		if diff := cmp.Diff([]string{"nas", "ceph"}, got); diff != "" {
			t.Error(diff)
		}
		w.do(func() { w.hangs["nas"], w.result["ceph"] = false, nil })
		if got = n.Unresponsive(context.Background(), got); len(got) > 0 {
			t.Errorf("after recovery: %v", got)
		}
	})
}
