package qemumigrate

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// withLocalDisk sets up a simulated cluster in which the guest has a local disk.
func withLocalDisk(f func(w *simCluster)) func(w *simCluster) {
	return func(w *simCluster) {
		w.conf = "name: probe\nvirtio0: local:100/vm-100-disk-0.raw,size=1G\n"
		w.putRaw(model.GuestConfigKey(nodeA, guest), w.conf)
		w.disks = []Disk{
			{
				Node: "drive-virtio0", Volume: "local:100/vm-100-disk-0.raw", Storage: "fast", Format: "raw",
				Size: 1 << 30,
			},
		}
		w.config.Disks = true
		w.qemus.SetLocal()
		f(w)
	}
}

// replicatedDisks is like withLocalDisk, but the target has a replica that was just synced.
func replicatedDisks(f func(w *simCluster)) func(w *simCluster) {
	return withLocalDisk(func(w *simCluster) {
		w.disks[0].Since = "rep_100-0_1"
		f(w)
	})
}

// unusedDisks sets up a simulated cluster in which the guest has an unused local volume.
func unusedDisks(f func(w *simCluster)) func(w *simCluster) {
	return func(w *simCluster) {
		w.conf = "name: probe\nunused0: local:100/vm-100-disk-0.raw\n"
		w.putRaw(model.GuestConfigKey(nodeA, guest), w.conf)
		w.disks = []Disk{{Volume: "local:100/vm-100-disk-0.raw", Storage: "fast", Format: "raw", Unused: true}}
		f(w)
	}
}

func TestOnlyChangesSinceTheLastSyncAreCopied(t *testing.T) {
	inSimCluster(t, replicatedDisks(func(w *simCluster) {
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		last := -1
		for _, p := range []string{
			"command blockdev-mirror", "command job-pause", "changes copied", "command job-resume", "command migrate",
		} {
			at := slices.Index(w.points, "n1 "+p+" #1")
			if at <= last {
				t.Errorf("%s is out of order in %q", p, w.points)
			}
			last = at
		}
	}))
}

func TestTheTargetTracksWritesFromBeforeTheGuestRuns(t *testing.T) {
	inSimCluster(t, replicatedDisks(func(w *simCluster) {
		w.disks[0].Track = "rep_100-0_2.A"
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		got := strings.Join(w.nodes[nodeB].process().Commands(), " ")
		if added := strings.Index(got, "block-dirty-bitmap-add"); added < 0 || added > strings.Index(got, " cont") {
			t.Errorf("the target got %s", got)
		}
	}))
}

func TestAMigrationOutlastsSlowAllocationAndAStalledQEMU(t *testing.T) {
	for point, delay := range map[string]time.Duration{
		"n2 allocate #1": 5 * time.Minute, "n1 command block-job-change #1": 30 * time.Second,
	} {
		inSimCluster(t, withLocalDisk(func(w *simCluster) {
			began := time.Now()
			w.injectAt(point, func() { time.Sleep(delay) })
			w.migrate(w.ctx)
			if err := <-w.result; err != nil || time.Since(began) < delay {
				t.Errorf("%s: after %s: %v", point, time.Since(began), err)
			}
			time.Sleep(delay - time.Since(began))
		}))
	}
}

func TestGuestMigratesWithLocalDisks(t *testing.T) {
	inSimCluster(t, withLocalDisk(func(w *simCluster) {
		w.config.DiskBandwidth = 7 << 20
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) {
			t.Errorf("the guest runs on %q", got)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		// verify checks that the guest is paused before its mirror ends. Otherwise the target would miss writes.
		order := []string{
			"n2 command nbd-server-start", "n1 command blockdev-mirror", "n1 disk copied", "n1 command migrate",
			"n1 command block-job-cancel",
			"n1 command migrate-continue", "n1 received", "n2 txn", "n2 command nbd-server-stop", "n2 command cont",
		}
		last := -1
		for _, p := range order {
			at := slices.Index(w.points, p+" #1")
			if at <= last {
				t.Errorf("%s is out of order in %q", p, w.points)
			}
			last = at
		}
	}))
}

func TestReadOnlyDiskIsSentWithTheRequest(t *testing.T) {
	for name, postcopy := range map[string]bool{"pre-copy": false, "post-copy": true} {
		t.Run(name, func(t *testing.T) {
			inSimCluster(t, func(w *simCluster) {
				const volume = "local:100/vm-100-disk-0.raw"
				w.conf = "name: probe\nide2: " + volume + ",media=cdrom\n"
				w.putRaw(model.GuestConfigKey(nodeA, guest), w.conf)
				w.disks = []Disk{{Node: "drive-ide2", Volume: volume, Storage: "fast", ReadOnly: true}}
				w.content = map[string][]byte{volume: []byte("user: ann\n")}
				w.config.Stream.Postcopy = postcopy
				w.migrate(w.ctx)
				if err := <-w.result; err != nil {
					t.Error(err)
				}
				time.Sleep(3 * time.Second)
				if err := w.verify(false); err != nil {
					t.Error(err)
				}
				w.mu.Lock()
				defer w.mu.Unlock()
				for _, p := range []string{"n1 command blockdev-mirror #1", "n2 command nbd-server-start #1"} {
					if slices.Contains(w.points, p) {
						t.Errorf("%s: QEMU must not mirror disks that the guest does not write", p)
					}
				}
			})
		})
	}
}

func TestUnusedVolumesAreSentFirst(t *testing.T) {
	inSimCluster(t, unusedDisks(func(w *simCluster) {
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if sent := slices.Index(w.points, "send #1"); sent < 0 || sent > slices.Index(w.points, "prepare #1") ||
			slices.Contains(w.points, "n2 allocate #1") {
			t.Errorf("the steps were %q", w.points)
		}
	}))
}

func TestNoFaultLosesAGuestWithUnusedVolumes(t *testing.T) {
	injectAll(t, unusedDisks, []string{
		"send #1", "prepare #1", "prepare answer #1", "n2 start #1", "n1 received #1", "n2 txn #1",
	})
}

// The guest must never run twice, nor on a disk that lacks an acknowledged write or has another writer. A permanent
// power loss is not among the faults, because it destroys the local disks.
func TestNoFaultLosesAWriteToLocalDisks(t *testing.T) {
	injectAll(t, withLocalDisk, faultPointsOf(t, timings()["target first"], withLocalDisk))
}

func TestNoFaultLosesAWriteToReplicatedDisks(t *testing.T) {
	timing := timings()["target first"]
	usual := faultPointsOf(t, timing, withLocalDisk) // the test above covers these points
	injectAll(t, replicatedDisks, slices.DeleteFunc(faultPointsOf(t, timing, replicatedDisks), func(p string) bool {
		return slices.Contains(usual, p)
	}))
}

func injectAll(t *testing.T, kind func(f func(w *simCluster)) func(w *simCluster), points []string) {
	timing := timings()["target first"]
	t.Logf("%d points: %q", len(points), points)
	if len(points) < 5 {
		t.Fatal("too few points")
	}
	full := fault{
		"the target's storage fills up", func(w *simCluster, _ context.CancelFunc) { w.qemus.BreakMirrors() }, false,
	}
	all := slices.DeleteFunc(append(faults(), full), func(f fault) bool {
		return strings.Contains(f.name, "loses power")
	})
	sweep(t, timing, all, points, kind)
}

// Ceph keeps the image lock of a killed process.
func TestSourceQEMUQuitsCleanlyAfterTheCommit(t *testing.T) {
	inSimCluster(t, func(w *simCluster) {
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		if !slices.Contains(w.points, "n1 command quit #1") {
			t.Errorf("QEMU was killed: %q", w.points)
		}
	})
}

// The guest is so busy that the copy catches up only when its writes wait for the target.
func TestWritesWaitForTheTargetOnlyAfterTheFirstPass(t *testing.T) {
	inSimCluster(t, withLocalDisk(func(w *simCluster) {
		const pass, step = 2 * time.Minute, 30 * time.Second // a slow target reports progress rarely
		began, source := time.Now(), w.nodes[nodeA].process()
		busy := func(json.RawMessage) (any, error) {
			if slices.Contains(source.Commands(), "block-job-change") {
				source.Handle("query-jobs", nil)
			}
			done := 1 + int64(time.Since(began)/step)*w.disks[0].Size/int64(pass/step)
			job := map[string]any{"id": "copy-drive-virtio0", "status": "running", "current-progress": done}
			return []any{job}, nil
		}
		source.Handle("block-job-set-speed", func(json.RawMessage) (any, error) { // the end of the start
			source.Handle("block-job-set-speed", nil)
			source.Handle("query-jobs", busy)
			return nil, nil
		})
		ctx, cancel := context.WithTimeout(w.ctx, pass+step)
		defer cancel()
		w.migrate(ctx)
		if err := <-w.result; err != nil || time.Since(began) < pass {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	}))
}

func TestMirrorsReportTheirProgressLikeOtherCopies(t *testing.T) {
	inSimCluster(t, withLocalDisk(func(w *simCluster) {
		phase, reported := "", map[string]bool{}
		ctx := storage.WithPhases(w.ctx, func(p string) { phase = p })
		w.migrate(storage.WithProgress(ctx, func(done, total int64) {
			if done > 0 && total >= done {
				reported[phase] = true
			}
		}))
		if err := <-w.result; err != nil || len(reported) != 1 || !reported["disks"] {
			t.Errorf("got %v with progress in the phases %v, want progress in the phase disks", err, reported)
		}
	}))
}

// The source must keep the QMP connection that it had at the start while it sends unused volumes, because the agent may
// replace it.
func TestSendingUnusedVolumesKeepsTheQMPConnection(t *testing.T) {
	q := &realQEMU{conn: new(qmp.Conn)}
	s := &source{userCtx: t.Context(), qemu: q}
	if _, err := s.sendUnused(); err != nil {
		t.Fatal(err)
	}
	q.conn = nil
	time.Sleep(time.Millisecond) // a lookup would happen now, and the race detector would see it
}
