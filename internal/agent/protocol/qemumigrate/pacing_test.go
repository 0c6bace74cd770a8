package qemumigrate

import (
	"context"
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestRealQEMUKeepsToALowBandwidthLimit(t *testing.T) {
	// What is sent before the connections are paced, and what waits in their buffers.
	const limit, burst, enough = 1 << 20, 3 << 20, 5 << 20
	for name, stream := range map[string]migrate.Stream{"one connection": {}, "channels": migrate.Defaults().Stream} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRealFixture(t)
			r.fill()
			a, d := r.pair(t)
			d.Config.Stream, d.Config.Bandwidth, d.PID = stream, limit, a.cmd.Process.Pid
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var seen model.Progress
			d.Progress = func(p model.Progress, _ []model.MigrationRound) {
				if seen.TransferredBytes < enough {
					seen = p
				} else {
					cancel()
				}
			}
			if err := Source(ctx, d, Request{
				VMID: guest, Target: nodeB, Task: "UPID:1",
			}); !errors.Is(err, context.Canceled) {
				t.Fatalf("got %v\n%s", err, r.log())
			}
			t.Logf("sent %d KiB in %d ms", seen.TransferredBytes>>10, seen.TotalMS)
			if seen.TransferredBytes > burst+limit*seen.TotalMS/1000 {
				t.Errorf("the limit of %d KiB/s was exceeded\n%s", limit>>10, r.log())
			}
		})
	}
}

func TestRealQEMUMigratesWithPacedConnections(t *testing.T) {
	r := newRealFixture(t)
	r.fill()
	a, d := r.pair(t)
	const limit = 16 << 20
	d.Config.Bandwidth, d.PID = limit, a.cmd.Process.Pid
	began := time.Now()
	if err := Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}); err != nil {
		t.Fatalf("%v\n%s", err, r.log())
	}
	if took := time.Since(began); took < 2*time.Second {
		t.Errorf("40 MiB of random data took only %s at %d MiB/s", took, limit>>20)
	}
	testutil.Eventually(t, "the target runs", func() bool { return status(t, r.procs[nodeB]) == "running" })
	t.Log(r.log())
}

func TestRealQEMUMigratesAGuestThatHasNotBegunToRun(t *testing.T) {
	r := newRealFixture(t)
	a, d := r.pair(t)
	for _, command := range []string{"stop", "system_reset"} { // the state after a start with freeze=1
		testutil.Must(t, a.conn.Execute(t.Context(), command, nil, nil))
	}
	testutil.Eventually(t, "the guest is reset", func() bool { return status(t, a) == "prelaunch" })
	if err := Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}); err != nil {
		t.Fatalf("%v\n%s", err, r.log())
	}
	b := r.procs[nodeB]
	if s := status(t, b); s != "prelaunch" && s != "paused" {
		t.Errorf("the target is %s", s)
	}
	testutil.Must(t, b.conn.Execute(t.Context(), "cont", nil, nil))
	testutil.Eventually(t, "the target runs", func() bool { return status(t, b) == "running" })
}
