//go:build room && measure

package labtest

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	labguest "sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// agentMiB is the resident memory of the agents on n1 and n2, with their child processes.
func (r *room) agentMiB() (mib float64) {
	for _, node := range []string{"n1", "n2"} {
		for _, pid := range testutil.Value(r.unitPIDs(node, agentUnit))(r.t) {
			bytes, _ := sys.ProcessMemory(pid) // it may have exited
			mib += float64(bytes) / (1 << 20)
		}
	}
	return mib
}

// speeds returns the medians of alternating measurements inside each guest.
func speeds(guests ...*guest) []labguest.DiskSpeed {
	const rounds = 5
	all := make([][3][]float64, len(guests))
	for range rounds {
		for i, g := range guests {
			var s labguest.DiskSpeed
			g.r.Eventually("the guest measures its disk", patience, func() error { return g.get("/disk", &s) })
			for n, value := range []float64{s.SyncWriteMS, s.WriteMiBPS, s.ReadMiBPS} {
				all[i][n] = append(all[i][n], value)
			}
		}
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[rounds/2] }
	var out []labguest.DiskSpeed
	for _, s := range all {
		out = append(out, labguest.DiskSpeed{SyncWriteMS: median(s[0]), WriteMiBPS: median(s[1]), ReadMiBPS: median(s[2])})
	}
	return out
}

// The cost of a synchronous replica, against the same disk without one and against Ceph.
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
	t.Logf("local %+v\nreplicated %+v\nreplicated beside Ceph %+v\nCeph %+v", s[0], s[1], c[0], c[1])
	figure.Of("sync/flushed write", s[1].SyncWriteMS, "ms").Against(s[0].SyncWriteMS).AtMost(2.5).Report(t)
	figure.Of("sync/read", s[1].ReadMiBPS, "MiB/s").Against(s[0].ReadMiBPS).AtLeast(0.9).Report(t)
	figure.Of("sync/write", s[1].WriteMiBPS, "MiB/s").Against(s[0].WriteMiBPS).Report(t)
	figure.Of("sync/write against Ceph", c[0].WriteMiBPS, "MiB/s").Against(c[1].WriteMiBPS).
		Want("> 1 ×", c[0].WriteMiBPS > c[1].WriteMiBPS).Report(t)
	figure.Of("sync/memory", extra, "MiB").AtMost(50).Report(t)
}
