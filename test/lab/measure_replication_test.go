//go:build lab && measure

package labtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil/figure"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// unusedMiB is the offset in a guest's disk beyond which the guest itself never writes.
const unusedMiB = 512

// deviceWriter writes to a guest's disk as the guest does, through its device.
type deviceWriter struct {
	g    *guest
	conn *qmp.Conn
	next int
}

func (g *guest) DeviceWriter(node string) *deviceWriter {
	t := g.r.t
	t.Helper()
	run := fmt.Sprintf("/proc/%d/root/run/sauh/qemu", g.r.initOf(node))
	conn, err := qmp.Dial(t.Context(), qemu.Spec{VMID: g.id, RunDir: run}.SpareSocket())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &deviceWriter{g: g, conn: conn}
}

// MiB writes the next MiB, cycling through the disk's unused part.
func (w *deviceWriter) MiB(ctx context.Context) error {
	var reported string
	line := fmt.Sprintf(`qemu-io -d /machine/peripheral/virtio0/virtio-backend "write -P %d %dM 1M"`,
		1+w.next/unusedMiB%250, unusedMiB+w.next%unusedMiB)
	w.next++
	err := w.conn.Execute(ctx, "human-monitor-command", map[string]string{"command-line": line}, &reported)
	if err == nil && strings.Contains(reported, "rror") {
		err = errors.New(reported)
	}
	return err
}

// Measures the time to replicate an image on a directory storage, and the replica's age while the guest writes.
func TestMeasureImageReplication(t *testing.T) {
	const (
		cycles = 5
		limit  = time.Second
		span   = 10 * time.Second
		rate   = 5 // MiB/s
		oldest = 5 * time.Second
	)
	r := open(t)
	r.ownStorage()
	g := r.Guest(149).On("n1")
	g.MustRespond(waitTimeout)
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage own --format qcow2")
	r.Must("n1", "vm disk resize 149 virtio0 1G")
	w := g.DeviceWriter("n1")
	if err := r.API("n1").AddReplication(r.ctx(waitTimeout), "149-0", map[string]string{
		"target": "n2", "schedule": "daily",
	}); err != nil {
		t.Fatal(err)
	}
	r.SyncedAfter("149-0", 0)

	var took []time.Duration
	for range figure.Runs(cycles) {
		if err := w.MiB(r.ctx(waitTimeout)); err != nil {
			t.Fatal(err)
		}
		g.task(func(ctx context.Context, c *client.Client) (string, error) {
			return c.RunReplication(ctx, "n1", "149-0")
		})
		j, err := r.job("149-0")
		if err != nil || j.State.Bytes > 2<<20 {
			t.Fatalf("%+v, %v", j.State, err)
		}
		took = append(took, time.Duration(j.State.Seconds*float64(time.Second)))
	}
	figure.Times("replica/sync", took).Within(limit).Report(t)

	r.Must("n1", "replication remove 149-0 --keep")
	r.Eventually("the job is removed", waitTimeout, func() error {
		if _, err := r.job("149-0"); err == nil {
			return errors.New("it still exists")
		}
		return nil
	})
	if err := r.API("n1").AddReplication(r.ctx(waitTimeout), "149-0", map[string]string{
		"target": "n2", "schedule": "every 1s",
	}); err != nil {
		t.Fatal(err)
	}
	r.SyncedAfter("149-0", r.SyncedAfter("149-0", 0).Sync)
	ages, synced := r.sampleReplicaAge(w, rate, span)
	t.Logf("%d syncs in %v at %d MiB/s", synced, span, rate)
	figure.Times("replica/age", ages).Highest().Within(oldest).Report(t)
}

// sampleReplicaAge writes rate MiB/s for span, and samples after each write the replica age that the cluster has
// recorded.
func (r *testLab) sampleReplicaAge(w *deviceWriter, rate int, span time.Duration) (ages []time.Duration, synced int) {
	r.t.Helper()
	begin, before := time.Now(), w.next
	var last api.Replication
	tick := time.NewTicker(time.Second / time.Duration(rate))
	defer tick.Stop()
	for time.Since(begin) < span {
		<-tick.C
		if err := w.MiB(r.ctx(waitTimeout)); err != nil {
			r.t.Fatal(err)
		}
		j, err := r.job("149-0")
		if err != nil || j.State.Error != "" {
			r.t.Fatalf("%+v, %v", j.State, err)
		}
		if j.State.Clock != last.State.Clock {
			synced++
			last = j
		}
		// the lab's nodes share one boot clock
		ages = append(ages, sys.BootTime()-time.Duration(j.State.Clock)*time.Microsecond)
	}
	if wrote := float64(w.next-before) / time.Since(begin).Seconds(); wrote < float64(rate)*0.9 {
		r.t.Logf("the machine is busy: only %.1f MiB/s were written", wrote)
	}
	return ages, synced
}
