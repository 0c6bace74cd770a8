//go:build lab && measure

package labtest

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	labguest "sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// agentMiB is the resident memory of the agents on n1 and n2, with their child processes.
func (r *testLab) agentMiB() (mib float64) {
	for _, node := range []string{"n1", "n2"} {
		for _, pid := range testutil.Value(r.unitPIDs(node, agentUnit))(r.t) {
			bytes, _ := sys.ProcessMemory(pid) // it may have exited
			mib += float64(bytes) / (1 << 20)
		}
	}
	return mib
}

// diskSpeeds are the repeated measurements of one disk.
type diskSpeeds struct{ flushedWriteMS, writeMiBPS, readMiBPS []float64 }

// speeds alternates between measurements inside each guest.
func speeds(guests ...*guest) []diskSpeeds {
	all := make([]diskSpeeds, len(guests))
	for range figure.Runs(3) {
		for i, g := range guests {
			var s labguest.DiskSpeed
			g.r.Eventually("the guest measures its disk", waitTimeout, func() error { return g.get("/disk", &s) })
			all[i] = diskSpeeds{
				append(all[i].flushedWriteMS, s.SyncWriteMS), append(all[i].writeMiBPS, s.WriteMiBPS),
				append(all[i].readMiBPS, s.ReadMiBPS),
			}
		}
	}
	return all
}

// Measures the cost of a synchronous replica, compared with the same disk without one and with Ceph.
func TestMeasureSynchronousReplication(t *testing.T) {
	r := open(t)
	r.ownStorage()
	local := func(id model.VMID) *guest {
		g := r.Guest(id)
		g.storage, g.diskOptions = "own", "format=raw,"
		return g.On("n1")
	}
	plain, replicated := local(101), local(100)
	before := r.agentMiB()
	r.Must("n1", "replication add 100 --to n2 --mode sync")
	r.Must("n1", "replication run "+syncJob)
	s := speeds(plain, replicated)
	extra := r.agentMiB() - before
	r.Must("n1", "vm stop 101")
	r.startCeph()
	c := speeds(replicated, r.onCeph(102, "n1"))
	if job := testutil.Value(r.job(syncJob))(t); job.State.Synchronous.Status != model.SyncInSync {
		t.Fatalf("the job is %+v", job)
	}
	compare := func(name, unit string, own, baseline []float64) figure.Figure {
		return figure.Median(name, own, unit).Against(figure.Median("", baseline, unit).Value)
	}
	compare("sync/flushed write", "ms", s[1].flushedWriteMS, s[0].flushedWriteMS).AtMost(2.5).Report(t)
	compare("sync/read", "MiB/s", s[1].readMiBPS, s[0].readMiBPS).AtLeast(0.9).Report(t)
	compare("sync/write", "MiB/s", s[1].writeMiBPS, s[0].writeMiBPS).Report(t)
	ceph := compare("sync/write against Ceph", "MiB/s", c[0].writeMiBPS, c[1].writeMiBPS)
	ceph.Want("> 1 ×", ceph.Value > ceph.Baseline).Report(t)
	figure.Of("sync/memory", extra, "MiB").AtMost(50).Report(t)
}
