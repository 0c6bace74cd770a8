//go:build lab

package labtest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// check first lets the cluster recover by itself, and only then removes what the tasks have created.
func (r *soakRound) check() {
	r.await("the cluster has recovered", r.recovered)
	for _, p := range r.parts {
		for _, task := range p.tasks[:p.done] {
			r.counts["tasks completed: "+task.name]++
		}
		if p.failed != "" {
			r.counts["tasks failed: "+p.failed]++
		}
	}
	r.await("every guest is running", r.recovered, r.startStoppedGuests, r.guestsRun)
	for _, p := range r.parts {
		p.checkDisk()
	}
	r.await("the replicas have caught up", r.replicasReady)
	for _, p := range r.parts {
		if p.replication == "sync" {
			r.Must("n1", "replication verify "+p.jobID())
		}
		if p.replication == "scheduled" && p.failedOver() && r.recordSetAsideDisks(p.soakGuest) == 0 {
			r.t.Errorf("the failover of %v has set no disk aside", p.soakGuest)
		}
		p.removeKeptVolumes()
	}
	r.mustHaveNoLeftovers()
	r.restoreNewBackups()
	cleaned := false
	for _, p := range r.parts {
		cleaned = p.removeCloneAndSnapshot() || cleaned
	}
	if cleaned {
		r.mustHaveNoLeftovers()
	}
	r.mustKeepSetAsideDisks()
	r.await("the cluster is ready for the next round", r.recovered, r.guestsRun, r.replicasReady)
	if found := r.violationsSince(r.began); len(found) > 0 {
		r.t.Errorf("a guest ran twice: %s", found[0])
	}
}

// poll waits for a condition. It logs why it is still waiting, so that a long run can be followed.
func (s *soak) poll(what string, check func() error) error {
	began, logged := time.Now(), time.Now()
	err := testutil.Poll(time.Second, *soakTimeout, func() error {
		err := check()
		if err != nil && time.Since(logged) > attemptTimeout {
			logged = time.Now()
			s.t.Logf("%s: waiting until %s: %v", clock(), what, err)
		}
		return err
	})
	s.t.Logf("%s: waited %v until %s", clock(), time.Since(began).Round(time.Second), what)
	return err
}

func (s *soak) await(what string, checks ...func() error) {
	s.t.Helper()
	testutil.Must(s.t, s.poll(what, func() (err error) {
		for i := 0; i < len(checks) && err == nil; i++ {
			err = checks[i]()
		}
		return err
	}))
}

// needsOperator records a case in which the manual requires manual intervention. Only a fault may cause one.
func (r *soakRound) needsOperator(what, detail string) {
	r.counts["NEEDED AN OPERATOR: "+what]++
	if r.t.Logf("needs an operator: %s: %s", what, detail); !r.faulted.Load() {
		r.t.Errorf("%s, without a fault", what)
	}
}

// recovered returns an error unless nodes and storages are healthy, no task is running and no guest is locked.
func (s *soak) recovered() error {
	for _, n := range s.names {
		if err := s.checkHealthAt(n); err != nil {
			return err
		}
		tasks, err := s.API(n).Tasks(s.ctx(attemptTimeout), n)
		if i := slices.IndexFunc(tasks, func(t model.Task) bool { return t.End == 0 }); i >= 0 {
			return fmt.Errorf("task %s is running", tasks[i].UPID)
		} else if err != nil {
			return err
		}
	}
	guests, err := s.API("n1").Guests(s.ctx(attemptTimeout))
	for _, g := range guests {
		if g.Lock != "" || g.MovingTo != "" {
			return fmt.Errorf("guest %d is locked: %s%s", g.VMID, g.Lock, g.MovingTo)
		}
	}
	if err != nil || !slices.Contains(s.storages, "ceph") {
		return err
	}
	status, err := s.API("n1").CephStatus(s.ctx(attemptTimeout))
	if err != nil {
		return err
	}
	st, err := ceph.ParseStatus(status)
	if err == nil && (len(st.Quorum) < len(s.names) || st.Up < st.OSDs || st.Clean < st.PGs) {
		err = fmt.Errorf("Ceph is %v", st)
	}
	return err
}

// guestsRun returns an error unless each guest has processes only on its own node, and HA would recover it. An
// HA-managed guest must be registered with the guard (the node's self-fencing daemon).
func (s *soak) guestsRun() error {
	for _, g := range s.guests {
		row, err := g.Find()
		if err != nil {
			return err
		}
		on := slices.DeleteFunc(slices.Clone(s.names), func(n string) bool {
			populated, _ := g.cgroup(n).Populated() // false without the cgroup
			return !populated
		})
		if row.Status != "running" || cmp.Or(row.QMPStatus, "running") != "running" || row.Frozen ||
			!slices.Equal(on, []string{row.Node}) ||
			g.hasHA() && (row.HAStatus != "started" || !g.registeredWithGuard(row.Node)) {
			return fmt.Errorf("%v is %s (%s) on %s, HA state %q, with processes on %v", g, row.Status, row.QMPStatus,
				row.Node, row.HAStatus, on)
		}
	}
	return nil
}

func (s *soak) replicasReady() (err error) {
	for _, g := range s.guests {
		err = errors.Join(err, g.replicaReady())
	}
	return err
}

func (g *soakGuest) replicaReady() error {
	if g.replication == "" {
		return nil
	}
	job, err := g.r.job(g.jobID())
	ready := job.State.Synchronous.Status == model.SyncInSync
	if g.replication == "scheduled" {
		ready = !job.Running && job.State.Error == "" && job.State.Sync > 0
	}
	if err == nil && (!ready || job.State.Source != job.Source || job.Target == job.Source) {
		err = fmt.Errorf("the job of %v is %+v", g, job)
	}
	return err
}

// startStoppedGuests starts each guest that an interrupted task had stopped on purpose. It also starts a guest without
// HA whose reboot or rollback was interrupted, because Sauh does not. It skips guests without HA whose node has
// rebooted, because that node starts them.
func (r *soakRound) startStoppedGuests() error {
	for _, p := range r.parts {
		if !p.needsStart && (p.hasHA() || p.failed != "reboot" && p.failed != "rollback") {
			continue
		}
		row, err := p.Find()
		if err != nil {
			return err
		}
		if row.Status == "running" && row.HA != "stopped" || !p.hasHA() && r.initOf(row.Node) != r.boots[row.Node] {
			continue
		}
		if err := r.asError("n1", p.command("start %d", p.id)); err != nil {
			return err
		}
		if !p.needsStart {
			r.needsOperator("an interrupted "+p.failed+" left a guest without HA off", p.soakGuest.String())
		}
	}
	return nil
}

// failedOver reports whether HA has recovered the guest from a replica in this round.
func (p *soakGuestRound) failedOver() bool {
	if p.replication == "" {
		return false
	}
	failovers := testutil.Value(p.r.API("n1").HAFailovers(p.r.ctx(waitTimeout)))(p.r.t)
	return slices.ContainsFunc(failovers, func(f api.HAFailover) bool {
		return slices.ContainsFunc(f.Guests, func(g api.HARecovery) bool {
			return g.VMID == p.id && g.RecoveredMS > p.round.began.UnixMilli()
		})
	})
}

func (p *soakGuestRound) expectedContentAt(span soakSpan) integrity.Expectation {
	return p.writers.Stop().Instant(span.from, cmp.Or(span.to, time.Now()))
}

func (p *soakGuestRound) checkDisk() {
	history := p.writers.Stop()
	allowed := []integrity.Expectation{history.Latest()}
	if !p.revertedTo.from.IsZero() {
		if allowed = append(allowed, p.expectedContentAt(p.revertedTo)); p.failed == "" {
			allowed = allowed[1:]
		}
	}
	if p.replication == "scheduled" && p.failedOver() {
		p.round.counts["failovers to a scheduled replica"]++
		allowed = append(allowed, history.CrashedAt(p.synced, time.Now()))
	}
	var report integrity.Report
	for _, want := range allowed { // the state that Verify keeps does not depend on the expectation
		(&integrityGuest{guest: p.guest}).await(func() (err error) {
			report, err = p.data.Verify(p.r.ctx(waitTimeout), want)
			return err
		})
		if report.OK() {
			break
		}
	}
	p.round.counts["writes acknowledged"] += report.Acknowledged
	restarts := slices.ContainsFunc(p.tasks, func(t soakTask) bool {
		return t.last || t.name == "reboot" ||
			p.kind == model.CT && slices.Contains([]string{"migrate", "move", "resize"}, t.name)
	})
	if !report.OK() || report.Restarts > 0 && !restarts && !p.round.faulted.Load() {
		p.r.t.Errorf("the disk of %v, after %d restarts: %v", p.soakGuest, report.Restarts, report)
	}
}

// removeKeptVolumes deletes the volumes that Sauh keeps for the operator, as the manual describes.
func (p *soakGuestRound) removeKeptVolumes() {
	for key, volume := range testutil.Value(p.round.config(p.id))(p.r.t) {
		if strings.HasPrefix(key, "unused") && p.failed == "move" {
			p.round.needsOperator("an interrupted move left an unused disk", volume)
			p.round.await(volume+" is deleted", func() error {
				return p.r.asError("n1", p.command("set %d --delete %s", p.id, key))
			})
		}
	}
	if p.failed == "move" && p.kind == model.CT {
		for _, n := range p.r.names {
			p.removeKeptFiles(n, "an interrupted move left a hidden file for a day",
				fmt.Sprintf("/var/lib/vz /srv/nas -path '*/images/%d/.sauh-part-*'", p.id))
		}
	}
	if slices.Contains(p.round.storages, "ceph") && slices.Contains([]string{"move", "clone", "restore"}, p.failed) {
		for image := range strings.FieldsSeq(p.r.Shell("n1", "rbd ls ceph | grep ^sauh-part- || true")) {
			p.round.needsOperator("an interrupted copy left a hidden Ceph image for a day", image)
			p.round.await(image+" is deleted", func() error {
				return p.r.Exec(p.r.ctx(waitTimeout), "n1", "rbd", "rm", "ceph/"+image).Run()
			})
		}
	}
	if p.failed == "restore" {
		p.removeUnidentifiedVolumes()
	}
	if span, attempted := p.backups["files"]; attempted && span.to.IsZero() {
		p.removeKeptFiles("n1", "an interrupted backup left a hidden file until the next one",
			fmt.Sprintf("/srv/nas/files -name '.vzdump-*-%d-*.partial'", p.id))
	}
}

// removeUnidentifiedVolumes deletes what a restore had created in the instant before its node failed.
func (p *soakGuestRound) removeUnidentifiedVolumes() {
	kept := regexp.MustCompile(fmt.Sprintf(`keeping volume (\S+-%d-disk-\S+), because the restore ended before`, p.id))
	for _, n := range p.r.names {
		p.round.await("the restores on "+n+" are cleaned up", func() error {
			// The directory does not exist before the node's first restore.
			if left := p.r.Shell(n, "ls /var/lib/sauh/restores 2>/dev/null | grep json || true"); left != "" {
				return errors.New(left)
			}
			return nil
		})
		for _, e := range p.r.LogOf(n, agentUnit, p.round.began) {
			if m := kept.FindStringSubmatch(e.text); m != nil {
				p.round.needsOperator("an interrupted restore left an empty volume", m[1])
				p.r.Must(n, "storage free "+m[1])
			}
		}
	}
}

func (p *soakGuestRound) removeKeptFiles(node, what, expression string) {
	if files := p.r.Shell(node, "find "+expression+" -print -delete"); files != "" {
		p.round.needsOperator(what, files)
	}
}

// mustHaveNoLeftovers reports each leftover once, and lets the soak continue.
func (s *soak) mustHaveNoLeftovers() {
	for _, g := range s.guests {
		if g.replication == "scheduled" { // the job's schedule is never due during the test
			s.SyncNow("n1", g.jobID())
		}
	}
	var left []string
	err := s.poll("nothing is left over", func() (err error) {
		left, err = s.leftovers()
		if left = slices.DeleteFunc(left, func(what string) bool { return s.reported[what] }); len(left) > 0 {
			err = errors.New(strings.Join(left, "; "))
		}
		return err
	})
	if err != nil {
		s.t.Errorf("left over: %v", err)
	}
	for _, what := range left {
		s.reported[what] = true
	}
}

// soakListing prints "STORAGE NAME" for each volume, snapshot and temporary file. It reads the storages directly,
// because Sauh's listings omit some of these.
const soakListing = `
files() {
	[ ! -d $2 ] || find $2 -type f | while read -r f; do
		echo $1 ${f##*/}
		case $f in *.qcow2) qemu-img snapshot -l -U $f | awk -v v="$1 ${f##*/}" 'NR > 2 { print v "@" $2 }';; esac
	done
}
own() { files own /var/lib/vz/images; files scratch /var/lib/sauh/scratch; }
nas() { files nas /srv/nas/images; find /srv/nas/files -name '*.partial' -printf 'files %f\n'; }
nfs() { files nfs /srv/nas/nfs/images; }
tank() { all=$(zfs list -H -t all -o name) && echo "$all" | sed -n 's|^tank/|tank |p'; }
ceph() { all=$(rbd -p ceph ls -l && rbd -p ceph trash ls) && echo "$all" | awk 'NR > 1 { print "ceph", $1 }'; }
`

// leftovers compares what the storages hold with what the configurations name.
func (s *soak) leftovers() (left []string, err error) {
	wanted, left, err := s.wantedVolumes()
	if err != nil {
		return nil, err
	}
	for i, node := range s.names {
		lists := slices.DeleteFunc(slices.Clone(s.storages), func(name string) bool {
			return i > 0 && !isLocalStorage(name)
		})
		out, err := s.Exec(s.ctx(waitTimeout), node, "sh", "-c", soakListing+strings.Join(lists, " && ")).Output()
		if err != nil {
			return nil, fmt.Errorf("list the volumes on %s: %w", node, err)
		}
		for line := range strings.Lines(string(out)) {
			storage, name, _ := strings.Cut(strings.TrimSpace(line), " ")
			found := volumeKey(node, storage, name)
			needed := slices.ContainsFunc(s.setAside, func(a setAsideDisk) bool { return a.needs(found) })
			if wanted[found] {
				delete(wanted, found)
			} else if name != "sauh-health" && !needed {
				left = append(left, found)
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(wanted)) {
		if !strings.Contains(key, "@") { // a replica need not have the snapshots
			left = append(left, "missing: "+key)
		}
	}
	return left, nil
}

var (
	volumeNoise = regexp.MustCompile(`\.(qcow2|raw)\b|(@rep_).*`)
	guestVolume = regexp.MustCompile(`^(\w+):((\d+/)?vm-[^,]+)`)
)

// volumeKey is the same for a volume's name in a configuration and on its storage, and for all replication snapshots.
func volumeKey(node, storage, name string) string {
	if !isLocalStorage(storage) && storage != "scratch" {
		node = "shared"
	}
	return node + " " + storage + " " + volumeNoise.ReplaceAllString(path.Base(name), "$2")
}

// wantedVolumes returns the volumes and snapshots of all guests and replicas, the diverged disks that failovers have
// set aside, and the errors in the configurations.
func (s *soak) wantedVolumes() (wanted map[string]bool, wrong []string, err error) {
	guests, err := s.API("n1").Guests(s.ctx(attemptTimeout))
	wanted = map[string]bool{}
	for _, a := range s.setAside {
		wanted[a.key()] = true
	}
	for _, g := range guests {
		explains := func(own *soakGuest) bool { return g.VMID == own.id || g.VMID == own.cloneID() }
		if !slices.ContainsFunc(s.guests, explains) {
			wrong = append(wrong, "guest "+g.VMID.String())
		}
		conf, confErr := s.config(g.VMID)
		snapshots, snapshotsErr := s.API(g.Node).For(g.Kind()).Snapshots(s.ctx(attemptTimeout), g.Node, g.VMID)
		job, jobErr := s.job(g.VMID.String() + "-0")
		nodes, suffixes := []string{g.Node}, []string{""}
		if jobErr == nil {
			nodes, suffixes = append(nodes, job.Target), append(suffixes, "@rep_")
		} else if !errors.Is(jobErr, model.ErrNotFound) {
			err = jobErr
		}
		if err = errors.Join(err, confErr, snapshotsErr); err != nil {
			return nil, nil, err
		}
		for _, snapshot := range snapshots {
			if suffixes = append(suffixes, "@"+snapshot.Name); snapshot.State != "" {
				wrong = append(wrong, fmt.Sprintf("snapshot of %d in state %s", g.VMID, snapshot.State))
			}
			if snapshot.Memory == 1 {
				s.wantMemory(wanted, g)
			}
		}
		for key, value := range conf {
			volume := guestVolume.FindStringSubmatch(value)
			if volume == nil {
				continue
			}
			if strings.HasPrefix(key, "unused") {
				wrong = append(wrong, "unused disk "+value)
			}
			for _, node := range nodes {
				for _, suffix := range suffixes {
					wanted[volumeKey(node, volume[1], volume[2]+suffix)] = true
				}
			}
		}
	}
	return wanted, wrong, err
}

// wantMemory adds the volume with the memory of the guest's snapshot.
func (s *soak) wantMemory(wanted map[string]bool, g model.Guest) {
	conf := s.Sauh(g.Node, fmt.Sprintf("qm config %d --snapshot soak", g.VMID)).out
	_, value, _ := strings.Cut(conf, "\nvmstate: ")
	value, _, _ = strings.Cut(value, "\n")
	if volume := guestVolume.FindStringSubmatch(value); volume != nil {
		wanted[volumeKey(g.Node, volume[1], volume[2])] = true
	}
}

// restoreNewBackups restores each listed backup once, also if its command has failed.
func (r *soakRound) restoreNewBackups() {
	const id = 199
	backups, skipped, err := r.API("n1").Backups(r.ctx(waitTimeout), client.BackupFilter{})
	testutil.Must(r.t, errors.Join(append(skipped, err)...))
	for _, p := range r.parts {
		for storage, span := range p.backups {
			isNew := func(b client.Backup) bool { return b.VMID == p.id && b.Storage == storage && !r.restored[b.ID] }
			if !span.to.IsZero() && !slices.ContainsFunc(backups, isNew) {
				r.t.Errorf("the backup of %v is not listed on %s", p.soakGuest, storage)
			}
		}
	}
	for _, b := range backups {
		if r.restored[b.ID] {
			continue
		}
		r.restored[b.ID] = true
		i := slices.IndexFunc(r.parts, func(p *soakGuestRound) bool {
			return p.id == b.VMID && !p.backups[b.Storage].from.IsZero()
		})
		if i < 0 {
			r.t.Errorf("no task of this round created the backup %s", b.ID)
			continue
		}
		r.Must("n1", fmt.Sprintf("backup restore %s %d --storage nas --unique", b.ID, id))
		r.parts[i].checkCopy("backup", id, r.parts[i].backups[b.Storage])
	}
}

// checkCopy verifies the disk of a clone or restore, and then destroys that guest.
func (p *soakGuestRound) checkCopy(what string, id model.VMID, taken soakSpan) {
	if report := p.round.readCopy(p.soakGuest, id, p.expectedContentAt(taken)); !report.OK() {
		p.r.t.Errorf("the %s of %v: %v", what, p.soakGuest, report)
	}
	p.round.counts["copies checked: "+what]++
	p.r.Must("n1", p.command("destroy %d", id))
}

// removeCloneAndSnapshot checks what the tasks have not deleted, and reports whether there was any.
func (p *soakGuestRound) removeCloneAndSnapshot() (found bool) {
	if clone, err := p.r.Guest(p.cloneID()).Find(); !errors.Is(err, model.ErrNotFound) {
		if found = true; clone.Status == "running" {
			p.r.Must("n1", p.command("stop %d", p.cloneID()))
		}
		p.checkCopy("clone", p.cloneID(), p.clone)
	}
	if p.tasks != nil && strings.Contains(p.r.Must("n1", p.command("snapshots %d", p.id)).out, "soak") {
		found = true
		err := p.r.asError("n1", p.command("snapshots delete %d soak", p.id))
		if err != nil && p.failedOver() {
			p.round.needsOperator("a failover left a snapshot that only --force deletes", err.Error())
			err = p.r.asError("n1", p.command("snapshots delete %d soak --force", p.id))
		}
		testutil.Must(p.r.t, err)
	}
	return found
}
