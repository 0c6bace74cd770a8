//go:build lab

package labtest

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// A busy guest migrates to its replica and back, where it reads what the reversed job has replicated.
func TestABusyReplicatedGuestMigratesOnlyItsChanges(t *testing.T) {
	overlap(t)
	for _, c := range []struct {
		row    integrityRow
		oldMiB int
	}{
		{integrityRow{"directory", "own", "qcow2", 8 * units.GiB, "scsi1", webOptions}, 512},
		{integrityRow{"zfs", "tank", "raw", 256 * units.MiB, "scsi1", webOptions}, 256},
	} {
		t.Run(c.row.name, func(t *testing.T) {
			s := newIntegrityGuest(open(t), c.row)
			s.addOldData(c.oldMiB)
			s.r.Must(s.node, "replication add 100 --schedule "+distantSchedule()+" --to "+s.other)
			s.r.SyncedAfter("100-0", 0)
			s.migrateOnlyChanges(func() { s.must("migrate 100 --online --bwlimit 30000 --to %s", s.other) })
			s.WithHA()
			s.migrateOnlyChanges(func() {
				s.r.Must("n3", "ha migrate vm:100 --to "+s.other)
				s.AwaitMigration(s.other, waitTimeout)
			})
			if history := s.r.Must("n3", "ha explain vm:100").out; strings.Contains(history, "not protected") {
				t.Errorf("the guest lost its protection:\n%s", history)
			}
		})
	}
}

// addOldData appends data that does not change to the workload's disk.
func (s *integrityGuest) addOldData(mib int) {
	s.must("disk resize 100 %s +%dM", s.row.disk, mib)
	monitor := testutil.Value(s.monitor(s.r.ctx(waitTimeout), s.node))(s.r.t)
	defer monitor.Close()
	for at := 0; at < mib; at += 16 {
		var reported string
		line := fmt.Sprintf(`qemu-io -d %s "write -P 7 %dM 16M"`, s.row.disk, s.row.size/units.MiB+int64(at))
		err := monitor.Execute(s.r.ctx(waitTimeout), "human-monitor-command", map[string]string{"command-line": line},
			&reported)
		if err != nil || reported != "" {
			s.r.t.Fatal(line, reported, err)
		}
	}
}

// sentBytes is what a node has sent on its physical interfaces.
func (s *integrityGuest) sentBytes(node string) (sum int64) {
	const counters = `cd /sys/class/net; for i in *; do [ -e $i/bridge -o -e $i/tun_flags -o $i = lo ] ||
		cat $i/statistics/tx_bytes; done`
	for field := range strings.FieldsSeq(s.r.Shell(node, counters)) {
		sum += testutil.Value(strconv.ParseInt(field, 10, 64))(s.r.t)
	}
	return sum
}

func (s *integrityGuest) migrateOnlyChanges(migrate func()) {
	t := s.r.t
	var sent int64
	var next model.ReplicationState
	var log string
	load := integrity.Load{Writers: 16, Rate: 600, NewClusters: 512}
	w := s.start(load)
	s.mustWrite(w, 1000) // so that the migration's sync takes a while
	s.mustHaveContent(w.Stop().Latest(), 0)
	done := s.underLoad(load, 0, func() {
		sent = -s.sentBytes(s.node)
		migrate()
		s.r.AwaitReversed("100-0", s.other, s.node)
		sent += s.sentBytes(s.node)
		log = s.lastTaskLog(s.node, "qmigrate")
		s.node, s.other = s.other, s.node
		s.r.Eventually("the reversed job has synced", waitTimeout, func() error {
			job, err := s.r.job("100-0")
			if next = job.State; next.Error != "" {
				t.Fatalf("the reversed job failed: %s", next.Error)
			}
			if err == nil && next.Try == 0 {
				err = fmt.Errorf("%+v", job)
			}
			return err
		})
	})
	var memory int64
	for _, round := range regexp.MustCompile(`pages, ([0-9.]+) MiB`).FindAllStringSubmatch(log, -1) {
		memory += int64(testutil.Value(strconv.ParseFloat(round[1], 64))(t) * float64(units.MiB))
	}
	changed := s.data.UsedBytes()
	// The guest rewrites clusters that were sent already, so what it changes meanwhile has to be sent again.
	again := done.ChangedBytes()
	t.Logf("the guest completed %.0f requests per second, and changed %d MiB meanwhile", done.Rate(), again>>20)
	t.Logf("%d MiB changed; the migration sent %d MiB, of which %d MiB were memory, and the next sync %d MiB\n%s",
		changed>>20, sent>>20, memory>>20, next.Bytes>>20, log)
	if sent < memory || sent > 2*changed+again+memory || next.Bytes > 2*changed {
		t.Error("that is more than the changes explain, or was not measured")
	}
	log = s.r.Must(s.node, "api get /nodes/"+s.node+"/replication/100-0/log").out
	if strings.Contains(log, "full sync") {
		t.Errorf("the reversed job did not use the old disk:\n%s", log)
	}
}
