//go:build lab

package labtest

import (
	"os/exec"
	"sync"
	"testing"
)

func TestNodesJoinAtTheSameTime(t *testing.T) {
	r := fresh(t, "join", 4)
	r.Must("n1", "cluster create rt")
	joins := map[string]*exec.Cmd{}
	for _, n := range r.names[1:] {
		joins[n] = r.Exec(r.ctx(waitTimeout), n, "sauh", "cluster", "join", r.JoinKey("n1"))
	}
	var wg sync.WaitGroup
	for n, join := range joins {
		wg.Go(func() {
			if out, err := join.CombinedOutput(); err != nil {
				t.Errorf("join %s: %v: %s", n, err, out)
			}
		})
	}
	wg.Wait()
	if !t.Failed() {
		r.AwaitHealthy()
	}
}
