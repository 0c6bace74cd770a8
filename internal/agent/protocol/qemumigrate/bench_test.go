package qemumigrate

import (
	"context"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/testutil/figure"
	"sauh.dev/sauh/internal/vm/qmp"
)

// BenchmarkChangeOfOwner compares the downtime of a migration with that of a bare QEMU migration, whose target resumes
// by itself. It compares the fastest of each: a busy machine makes some slower, and none faster.
func BenchmarkChangeOfOwner(b *testing.B) {
	var owned, plain []float64
	for range figure.Runs(3) {
		owned = append(owned, downtimeWithCommit(b))
		plain = append(plain, downtimeOfBareQEMU(b))
	}
	got, baseline := figure.Median("migration/pause", owned, "ms").Lowest(), slices.Min(plain)
	b.ReportMetric(0, "ns/op") // mostly the start of QEMU
	got.Against(baseline).Want("≤ 100 ms more", got.Value <= baseline+100).Report(b)
}

// first returns QEMU's time of the first event of that name, as soon as there is one.
func first(ch <-chan qmp.Event, name string) <-chan time.Time {
	at := make(chan time.Time, 1)
	go func() {
		for ev := range ch {
			if ev.Name == name {
				at <- ev.Time
				return
			}
		}
		close(at)
	}()
	return at
}

func between(t testing.TB, stop, resume <-chan time.Time) float64 {
	t.Helper()
	from, ok1 := <-stop
	to, ok2 := <-resume
	if !ok1 || !ok2 {
		t.Fatalf("no STOP (%v) or no RESUME (%v)", ok1, ok2)
	}
	return milliseconds(to.Sub(from))
}

func downtimeWithCommit(t testing.TB) float64 {
	r := newRealFixture(t)
	defer r.destroy()
	a, d := r.pair(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stop := first(a.conn.Subscribe(ctx), "STOP")
	var resume <-chan time.Time
	d.Peer = onPrepared{d.Peer, func() { resume = first(r.procs[nodeB].conn.Subscribe(ctx), "RESUME") }}
	if err := Source(ctx, d, Request{VMID: guest, Target: nodeB, Task: "UPID:1"}); err != nil {
		t.Fatal(err)
	}
	return between(t, stop, resume)
}

type onPrepared struct {
	Peer
	then func()
}

func (p onPrepared) Prepare(ctx context.Context, r PrepareRequest) (PrepareResponse, error) {
	reply, err := p.Peer.Prepare(ctx, r)
	if err == nil {
		p.then()
	}
	return reply, err
}

func downtimeOfBareQEMU(t testing.TB) float64 {
	r := newRealFixture(t)
	defer r.destroy()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	a, err := r.start(ctx, nodeA)
	if err != nil {
		t.Fatal(err)
	}
	b, err := r.start(ctx, nodeB, "-incoming", "defer")
	if err != nil {
		t.Fatal(err)
	}
	stop, resume := first(a.conn.Subscribe(ctx), "STOP"), first(b.conn.Subscribe(ctx), "RESUME")
	to, err := monitor{b.conn}.listen(ctx, b, []string{"127.0.0.1"}, migrate.Stream{}, "")
	if err != nil {
		t.Fatal(err)
	}
	err = monitor{a.conn}.setUpSource(ctx, a, "", migrate.Config{Downtime: migrate.Defaults().Downtime})
	if err == nil {
		err = monitor{a.conn}.transfer(ctx, address(qmp.Version{Major: 10}, to.Host, to.Port, false))
	}
	if err != nil {
		t.Fatal(err)
	}
	return between(t, stop, resume)
}
