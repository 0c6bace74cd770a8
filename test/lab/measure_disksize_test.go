//go:build lab && measure

package labtest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// sizedGuest is a VM with a large, sparse disk on local storage.
type sizedGuest struct {
	*guest
	node, other string
	pattern     int
}

// write writes count pieces of 1 MiB through the guest's device. They are spread over the first 96 GiB.
func (g *sizedGuest) write(count int) {
	t := g.r.t
	monitor := testutil.Value(g.monitor(g.r.ctx(waitTimeout), g.node))(t)
	defer monitor.Close()
	g.pattern++
	for i := range count {
		var reported string
		line := fmt.Sprintf(`qemu-io -d /machine/peripheral/virtio1/virtio-backend "write -P %d %dM 1M"`,
			g.pattern, i*(96<<10)/count)
		err := monitor.Execute(g.r.ctx(waitTimeout), "human-monitor-command", map[string]string{"command-line": line},
			&reported)
		if err != nil || strings.Contains(reported, "rror") || strings.Contains(reported, "failed") {
			t.Fatal(line, reported, err)
		}
	}
}

func (g *sizedGuest) timed(format string, args ...any) time.Duration {
	began := time.Now()
	g.r.Must(g.node, fmt.Sprintf(format, args...))
	return time.Since(began)
}

// The time of an operation follows the data on a disk, not its size.
func TestMeasureDiskSizes(t *testing.T) {
	const agentLimitMiB = 256
	r := open(t)
	r.ownStorage()
	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /srv/nas/repo --shared")
	r.compareDiskSizes("qcow2", 100)
	r.compareDiskSizes("raw", 110)
	for _, node := range r.names {
		mib := int(r.agentCounters(node, "status", "VmHWM:")[0] / 1024)
		if t.Logf("peak memory of the agent on %s: %d MiB", node, mib); mib >= agentLimitMiB {
			t.Errorf("the agent on %s exceeds %d MiB", node, agentLimitMiB)
		}
	}
}

func (r *testLab) compareDiskSizes(format string, firstID int) {
	const dataMiB, changedMiB, runs, ratioLimit = 256, 32, 2, 2
	var guests []*sizedGuest
	for i, gib := range []int{100, 1024} {
		g := &sizedGuest{guest: r.Guest(model.VMID(firstID + i)), node: "n1", other: "n2"}
		g.storage, g.diskOptions = "own", "format="+format+","
		disk := fmt.Sprintf("own:%d,format=%s,discard=on", gib, format)
		g.params = map[string]string{"boot": "order=virtio0", "virtio1": disk}
		g.On(g.node)
		g.write(dataMiB)
		guests = append(guests, g)
	}
	backUp := func(g *sizedGuest) time.Duration { return g.timed("backup create %d --storage repo", g.id) }
	job := func(g *sizedGuest) string { return fmt.Sprintf("%d-0", g.id) }
	for _, op := range []struct {
		name    string
		prepare func(*sizedGuest)
		run     func(*sizedGuest) time.Duration
	}{
		{"move", nil, func(g *sizedGuest) time.Duration {
			move := "vm disk move %d virtio1 --delete --storage %s --format " + format
			return (g.timed(move, g.id, "nas") + g.timed(move, g.id, "own")) / 2
		}},
		{"snapshot and its deletion", nil, func(g *sizedGuest) time.Duration {
			return g.timed("vm snapshot %d one", g.id) + g.timed("vm snapshots delete %d one", g.id)
		}},
		{"incremental backup", func(g *sizedGuest) { backUp(g) }, func(g *sizedGuest) time.Duration {
			g.write(changedMiB)
			return backUp(g)
		}},
		{"replicated migration", func(g *sizedGuest) {
			r.Must(g.node, fmt.Sprintf("replication add %d --schedule %s --to %s", g.id, distantSchedule(), g.other))
			r.SyncedAfter(job(g), 0)
		}, func(g *sizedGuest) time.Duration {
			r.SyncNow(g.node, job(g))
			g.write(changedMiB)
			took := g.timed("vm migrate %d --online --to %s", g.id, g.other)
			g.node, g.other = g.other, g.node
			r.AwaitReversed(job(g), g.node, g.other)
			return took
		}},
	} {
		if format == "raw" && strings.HasPrefix(op.name, "snapshot") { // it needs a file system with reflinks
			continue
		}
		for _, g := range guests {
			if op.prepare != nil {
				op.prepare(g)
			}
		}
		var small, large []time.Duration
		for range figure.Runs(runs) {
			small, large = append(small, op.run(guests[0])), append(large, op.run(guests[1]))
		}
		figure.Times("disk size/"+format+"/"+op.name, large).Lowest().Against(figure.MS(slices.Min(small))).
			AtMost(ratioLimit).Report(r.t)
	}
	for _, g := range guests {
		r.Must(g.node, "vm stop "+g.id.String())
	}
}
