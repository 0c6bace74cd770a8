//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestEveryOperationKeepsTheSynchronousReplicaOfAContainer(t *testing.T) {
	overlap(t)
	for _, row := range firstRows(1, syncCTQcow2, syncCTZFS) {
		t.Run(row.name, func(t *testing.T) {
			s := newSynchronous(t, row)
			s.step("verify", func() { s.underLoad(busyLoad, 0, func() { s.mustBeInSync() }) })
			s.step("restart", func() {
				s.withoutFullResync(func() { s.runWhileStopped("set 100 --set description=restarted") })
			})
			s.step("migrate", func() {
				s.migrateUnder(busyLoad)
				if s.mustBeInSync(); s.fullResyncs() > 0 ||
					strings.Contains(s.lastTaskLog(s.other, "vzmigrate"), "copying") {
					s.r.t.Error("the migration or the resync after it read the whole volumes")
				}
			})
			s.step("snapshot", func() {
				taken := s.runLive("snapshot 100 one")
				s.mustBeInSync()
				s.migrateUnder(busyLoad)
				s.mustBeInSync()
				s.must("rollback 100 one --start") // to the snapshot that the replica took
				s.mustHaveContent(taken.instant, 1)
				s.mustBeInSync()
				s.runLive("snapshots delete 100 one")
				s.mustBeInSync()
			})
			s.step("resize", func() {
				s.resize()
				s.mustBeInSync()
			})
			if row == syncCTQcow2 {
				s.step("backup", func() {
					s.backUp()
					s.mustBeInSync()
				})
				s.step("strict", s.pausesWhenStrict)
			}
			s.step("new volume", func() {
				got := s.must("set 100 --set mp5=%s:0.0625,mp=/late", row.storage).out
				if !strings.Contains(got, "replicated synchronously") {
					s.r.t.Errorf("the volume is not pending: %q", got)
				}
				s.mustBeInSync()
			})
			s.step("remove", func() {
				s.underLoad(busyLoad, 0, func() { s.r.Must(s.node, "replication remove "+syncJob) })
			})
		})
	}
}

// ownPath returns the file of one of the guest's disks, which is the same on both nodes.
func (s *integrityGuest) ownPath(key string) string {
	_, volume, _ := strings.Cut(s.must("config 100").out, "\n"+key+": ")
	volume, _, _ = strings.Cut(volume, ",")
	return strings.TrimSpace(s.r.Must(s.node, "pvesm path "+volume).out)
}

// mustFree checks that trim frees most of the 64 MiB that a disk has, on both nodes.
func (s *integrityGuest) mustFree(key string, trim func()) {
	used := func(node string) (mib int) {
		_, err := fmt.Sscan(s.r.Shell(node, "du -m "+s.ownPath(key)), &mib)
		testutil.Must(s.r.t, err)
		return mib
	}
	before := map[string]int{"n1": used("n1"), "n2": used("n2")}
	s.withoutFullResync(trim)
	for node, mib := range before {
		if now := used(node); now > mib-60 {
			s.r.t.Errorf("the volume on %s went from %d to %d MiB", node, mib, now)
		}
	}
}

func TestTrimFreesSpaceOnBothNodes(t *testing.T) {
	overlap(t)
	const fill = "dd if=/dev/urandom bs=1M count=64 conv=fsync,notrunc status=none of="
	t.Run("container", func(t *testing.T) {
		s := newSynchronous(t, syncCTRaw)
		inVolume := func(script string) {
			s.r.Shell("n1",
				"cd /run/sauh-lxc/100 && nsenter -m -t $(cat monitor.pid) sh -ec \"cd $PWD/mnt/volumes/mp0; "+script+
					`"`)
		}
		inVolume(fill + "filler")
		s.mustFree("mp0", func() { inVolume("rm filler; sync -f .; fstrim .") })
	})
	t.Run("vm", func(t *testing.T) {
		s := newIntegrityGuest(open(t), syncRaw)
		s.must("shutdown 100")
		s.must("set 100 --set agent=1 --set virtio2=own:0.0625,format=raw,discard=on,serial=unused")
		s.r.Shell("n1", fill+s.ownPath("virtio2"))
		s.must("start 100")
		s.r.Must("n1", "replication add 100 --to n2 --mode sync")
		s.mustBeInSync()
		s.r.Eventually("the guest agent responds", waitTimeout, func() error {
			return s.r.asError("n1", "vm agent 100 ping")
		})
		s.mustFree("virtio2", func() { s.must("agent 100 trim") })
	})
}

func TestUEFIVariablesAndATPMAreReplicatedSynchronously(t *testing.T) {
	r := open(t)
	r.ownStorage()
	r.Must("n1", "qm create 100 --memory 128 --bios ovmf --efidisk0 own:1 --tpmstate0 own:1,version=v2.0 "+
		"--sata0 own:0.01 --start 1")
	s := &integrityGuest{guest: r.Guest(100), row: syncRaw, node: "n1", other: "n2"}
	r.Must("n1", "replication add 100 --to n2 --mode sync")
	r.Refused("n1", "replication run "+syncJob, "tpmstate0", "stop and start it")
	s.must("stop 100")
	s.must("start 100")
	if sent := s.mustBeInSync(); sent == 0 {
		t.Error("the variables were not sent")
	}
	// The firmware starts the TPM after each reset, which counts that in its state.
	resetReachesTheReplica := func() {
		state := func() string { return r.Shell(s.other, "sha256sum "+s.ownPath("tpmstate0")) }
		before := state()
		s.must("reset 100")
		r.Eventually("the replica has the TPM's new state", waitTimeout, func() error {
			if state() == before {
				return fmt.Errorf("it is still %s", before)
			}
			return nil
		})
		s.mustBeInSync()
	}
	s.step("reset", resetReachesTheReplica)
	s.step("migrate", func() {
		s.must("migrate 100 --online --to n2")
		s.node, s.other = s.other, s.node
		s.mustBeInSync()
		resetReachesTheReplica()
		for _, node := range []string{"n1", "n2"} {
			r.Eventually("the TPM's former volume is deleted on "+node, waitTimeout, func() error {
				if all := r.Must(node, "storage content own").out; strings.Count(all, "vm-100-") != 3 {
					return fmt.Errorf("it has\n%s", all)
				}
				return nil
			})
		}
	})
	s.step("stop", func() {
		s.must("stop 100")
		r.Eventually("the replicas are known to be identical", waitTimeout, func() error {
			if job, err := r.job(syncJob); err != nil || !job.State.Synchronous.Clean {
				return fmt.Errorf("the job is %+v (%w)", job, err)
			}
			return nil
		})
		s.must("start 100")
		s.mustBeInSync()
	})
	s.step("failover", func() {
		r.PowerOff("n2")
		r.Eventually("the guest fails over", waitTimeout, func() error {
			return r.asError("n3", "vm failover 100 --to n1 --node-is-off --start")
		})
		s.node, s.other = s.other, s.node
		r.PowerOn("n2")
		s.mustBeInSync()
		resetReachesTheReplica()
	})
}
