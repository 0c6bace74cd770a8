//go:build lab

package labtest

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// move takes the disk to a qcow2 image on another storage, and back.
func (s *integrityGuest) move() {
	target := "own"
	if s.row.storage == target {
		target = "nas"
	}
	for _, to := range []struct{ storage, format string }{{target, "qcow2"}, {s.row.storage, s.row.format}} {
		const move = "disk move 100 %s --delete --storage %s"
		if s.row.isVM() {
			done := s.underLoad(s.mirrorLoad(), 0, func() {
				s.must(move+" --format %s", s.row.disk, to.storage, to.format)
			})
			s.r.Record("pause in a move", done.LongestPause())
		} else {
			s.runWhileStopped(move, s.row.disk, to.storage)
		}
		conf := s.must("config 100").out
		if !strings.Contains(conf, s.row.disk+": "+to.storage+":") || strings.Contains(conf, "unused") {
			s.r.t.Errorf("the configuration after the move to %s is\n%s", to.storage, conf)
		}
		s.mustBeThin()
	}
}

func (s *integrityGuest) resize() {
	const resize = "disk resize 100 %s +%dM"
	more := s.row.size / 4
	if s.row.isVM() {
		s.runLive(resize, s.row.disk, more/units.MiB)
	} else { // a mounted file system grows only with CAP_SYS_RESOURCE, which a lab may lack
		s.runWhileStopped(resize, s.row.disk, more/units.MiB)
	}
	s.await(func() error { return s.data.Grow(s.r.ctx(waitTimeout), uint32(more/integrity.ClusterSize)) })
	s.underLoad(busyLoad, 0, func() {})
}

// pauseOften pauses and resumes the guest repeatedly; most operations do that only once. With an I/O thread, about one
// pause in fifteen loses an interrupt.
func (s *integrityGuest) pauseOften() {
	w := s.start(integrity.Load{Writers: 16, Rate: 1000, NewClusters: 128})
	monitor := testutil.Value(s.monitor(s.r.ctx(waitTimeout), s.node))(s.r.t)
	defer monitor.Close()
	for range 100 {
		testutil.Must(s.r.t, monitor.Execute(s.r.ctx(waitTimeout), "stop", nil, nil))
		testutil.Must(s.r.t, monitor.Execute(s.r.ctx(waitTimeout), "cont", nil, nil))
		s.mustWrite(w, 20)
	}
	s.mustHaveContent(w.Stop().Latest(), 0)
}

// snapshot takes a snapshot, clones it, rolls back to it and deletes it.
func (s *integrityGuest) snapshot() {
	taken := s.runLive("snapshot 100 one")
	s.runLive("clone 100 101 --snapname one")
	s.copyMustHaveContent(taken.instant)
	s.must("rollback 100 one --start")
	s.mustHaveContent(taken.instant, 1)
	s.runLive("snapshots delete 100 one")
}

func (s *integrityGuest) snapshotWithMemory() {
	taken := s.runLive("snapshot 100 two --vmstate")
	s.must("rollback 100 two")
	s.mustHaveContent(taken.instant, 0)
	s.must("snapshots delete 100 two")
}

func (s *integrityGuest) migrate() {
	s.replaceUsedDisk()
	s.migrateUnder(s.mirrorLoad())
	s.mustHaveLeft()
}

func (s *integrityGuest) migrateUnder(load integrity.Load) {
	if s.row.isVM() {
		done := s.underLoad(load, 0, func() { s.must("migrate 100 --online --to %s", s.other) })
		s.r.Record("pause in a migration", done.LongestPause())
		s.MustOnlyBeOn(s.other)
		if s.row.isLocal() {
			s.r.t.Log(regexp.MustCompile(`disks copied \(.*\)`).FindString(s.lastTaskLog(s.node, "qmigrate")))
		}
	} else {
		s.underLoad(load, 1, func() { s.must("migrate 100 --restart --to %s", s.other) })
	}
	s.node, s.other = s.other, s.node
}

// migratePaused makes the target activate the images without resuming the guest.
func (s *integrityGuest) migratePaused() {
	s.underLoad(busyLoad, 0, func() {
		s.must("suspend 100")
		s.must("migrate 100 --online --to %s", s.other)
		s.must("resume 100")
	})
	s.MustOnlyBeOn(s.other)
	s.node, s.other = s.other, s.node
	s.mustHaveLeft()
}

// migrateByPostcopy makes the target use the images before all memory has arrived.
func (s *integrityGuest) migrateByPostcopy() {
	s.replaceUsedDisk()
	s.Dirty(busyDirtyRate)
	defer s.crawlAfterFirstPass(s.node)()
	s.underLoad(busyLoad, 0, func() {
		s.must("migrate 100 --online --to %s --convergence postcopy --bwlimit 40000 --downtime 20ms", s.other)
	})
	s.Dirty(0)
	if log := s.lastTaskLog(s.node, "qmigrate"); !strings.Contains(log, "switching to post-copy") {
		s.r.t.Errorf("the migration did not use post-copy:\n%s", log)
	}
	s.MustOnlyBeOn(s.other)
	s.node, s.other = s.other, s.node
}

func (s *integrityGuest) migrateOffline() {
	s.runWhileStopped("migrate 100 --to %s", s.other)
	s.node, s.other = s.other, s.node
	s.mustHaveLeft()
}

// mustHaveLeft checks the local volumes on both sides of a migration.
func (s *integrityGuest) mustHaveLeft() {
	if !s.row.isLocal() {
		return
	}
	s.mustBeThin()
	s.r.Eventually("the volumes on "+s.other+" are deleted", waitTimeout, func() error {
		if left := s.r.Must(s.other, "storage content "+s.row.storage).out; strings.Contains(left, "vm-100-") {
			return errors.New(left)
		}
		return nil
	})
}

func (s *integrityGuest) clone() { s.copyMustHaveContent(s.runLive("clone 100 101").instant) }

// linkedClone replaces the guest with a linked clone of itself, and copies a disk whose old data is in the base.
func (s *integrityGuest) linkedClone() {
	s.replaceUsedDisk()
	for _, step := range []string{
		"shutdown 100", "clone 100 102", "template 102", "destroy 100", "clone 102 100", "start 100",
	} {
		s.must("%s", step)
	}
	if v, _ := s.volume(s.id); v.Parent == "" {
		s.r.t.Fatalf("%s is not a linked clone", v.ID)
	}
	s.clone()
	s.move()
}

func (s *integrityGuest) hibernate() {
	s.underLoad(busyLoad, 0, func() {
		s.must("suspend 100 --todisk")
		s.MustBe("stopped", s.node, waitTimeout)
		s.must("start 100")
	})
}

// backUp restores an archive, and a full and an incremental backup in a repository.
func (s *integrityGuest) backUp() {
	s.replaceUsedDisk()
	s.r.Shell(s.node, "mkdir /srv/nas/files && sauh storage add dir files --content backup --path /srv/nas/files && "+
		"echo correct-horse | sauh storage add kopia repo --path /srv/nas/repo --nodes "+s.node)
	var volumes [3]string
	var taken [3]writeHistory
	for i, target := range []string{"files", "repo", "repo"} {
		taken[i] = s.underLoad(busyLoad, 0, func() { volumes[i] = s.r.newBackup(s.node, "100 --storage "+target) })
		log := s.lastTaskLog(s.node, "vzdump")
		if incremental := regexp.MustCompile("only the changes of .*" +
			s.row.disk); incremental.MatchString(log) != (i == 2) {
			s.r.t.Errorf("only the third backup must be incremental, but number %d logged\n%s", i+1, log)
		}
	}
	for i, volume := range volumes {
		s.r.Must(s.node, "backup restore "+volume+" 101 --storage "+s.row.storage)
		s.copyMustHaveContent(taken[i].instant)
	}
}

func (s *integrityGuest) lastTaskLog(node, kind string) string {
	latest := s.r.Must(node, "api get /nodes/"+node+"/tasks limit=1 typefilter="+kind).out
	return s.r.Must(node, "task log "+regexp.MustCompile(`UPID:[^"\s]+`).FindString(latest)).out
}

// replicate creates the replication job if there is none, and waits for its full sync.
func (s *integrityGuest) replicate() {
	if _, err := s.r.job("100-0"); err == nil {
		return
	}
	s.replaceUsedDisk()
	s.underLoad(busyLoad, 0, func() {
		s.r.Must(s.node, "replication add 100 --schedule "+distantSchedule()+" --to "+s.other)
		s.r.SyncedAfter("100-0", 0)
	})
}

// migrateToReplica migrates with few changes since the last sync, and back with many.
func (s *integrityGuest) migrateToReplica() {
	s.replicate()
	s.r.SyncNow(s.node, "100-0")
	s.migrateUnder(integrity.Load{Writers: 2, Rate: 24, NewClusters: 32})
	s.r.AwaitReversed("100-0", s.node, s.other)
	s.underLoad(integrity.Load{Writers: 32, Rate: 1000, NewClusters: 1024}, 0, func() {})
	s.migrateUnder(busyLoad)
	s.r.AwaitReversed("100-0", s.node, s.other)
}

// failOver cuts the node's power. Shared storage must keep every flushed write, and a replica those before its sync.
func (s *integrityGuest) failOver() {
	if s.row.isLocal() {
		s.replicate()
	}
	w := s.start(busyLoad)
	s.mustWrite(w, 200)
	var from, to time.Time
	for i := 0; i < 2 && s.row.isLocal(); i++ { // the second sync must send what was written during the first
		from = time.Now()
		s.r.SyncNow(s.node, "100-0")
		to = time.Now()
		s.mustWrite(w, 100)
	}
	s.r.PowerOff(s.node)
	want := w.Stop().Latest()
	if s.row.isLocal() {
		want = w.Stop().CrashedAt(from, to)
	}
	s.node = s.other
	s.r.Eventually("the guest fails over", waitTimeout, func() error {
		return s.r.asError("n3", s.command("failover 100 --accept-loss --node-is-off --start --to %s", s.node))
	})
	s.mustHaveContent(want, 1)
}
