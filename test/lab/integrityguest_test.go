//go:build lab

package labtest

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// integrityGuest is guest 100 running the integrity workload: parallel writes to a disk that is later read back and
// verified. It runs on n1 or n2; its clones and restores become guest 101.
type integrityGuest struct {
	*guest
	row         integrityRow
	node, other string
	data        *integrity.Disk
	written     bool // the writers have run since the disk was created
}

func newIntegrityGuest(r *testLab, row integrityRow) *integrityGuest {
	r.ownStorage()
	switch row.storage {
	case "vms":
		r.startNFS("n3", noLateWrites)
	case "fast":
		r.startCeph()
	case "tank":
		r.startZFS("n1")
		r.startZFS("n2")
		if !row.isVM() { // so that the volumes are direct
			r.enlargePool("n1")
			r.enlargePool("n2")
		}
		r.Must("n1", "storage add zfspool tank --pool tank --nodes n1,n2")
	}
	s := &integrityGuest{guest: r.Guest(100), row: row, node: "n1", other: "n2"}
	if row.isVM() {
		s.storage, s.diskOptions = row.storage, "format="+row.format+","
		s.params = map[string]string{"scsihw": "virtio-scsi-single", "boot": "order=virtio0", row.disk: s.newVolume()}
		if row.storage == "vms" || row.storage == "fast" { // saved memory needs a file
			s.params["vmstatestorage"] = "nas"
		}
		s.On(s.node)
	} else {
		r.Must("n1", "storage set own --content images,rootdir --format qcow2")
		if row.storage == "own" {
			r.Must("n1", "storage set own --format "+row.format)
		}
		r.Must("n1", "storage set "+row.storage+" --content images,rootdir")
		r.ProbeContainer(s.id, s.node, map[string]string{"rootfs": row.storage + ":0.125", row.disk: s.newVolume()})
	}
	s.prepare()
	return s
}

func (s *integrityGuest) newVolume() string {
	volume := fmt.Sprintf("%s:%g%s", s.row.storage, float64(s.row.size)/float64(units.GiB), s.row.options)
	if s.row.isVM() {
		volume += ",format=" + s.row.format
	}
	return volume
}

// guestDevices are the guest's names for the workload's disk and for an attached copy.
var guestDevices = map[string]string{
	"scsi1": "/dev/sda", "scsi2": "/dev/sdb", "virtio1": "/dev/vdb", "virtio2": "/dev/vdc",
	"mp0": "/data/" + integrity.FileName,
}

// await repeats a call until the guest has booted and found the disk.
func (s *integrityGuest) await(call func() error) {
	s.r.t.Helper()
	var err error
	s.r.Eventually("the guest opens the disk", waitTimeout, func() error {
		if err = call(); errors.Is(err, integrity.ErrUnavailable) {
			return err
		}
		return nil
	})
	testutil.Must(s.r.t, err)
}

func (s *integrityGuest) prepare() {
	config := integrity.Config{
		Target: s.ip, Dial: s.r.dial, Device: guestDevices[s.row.disk], Size: s.row.size, Seed: testutil.Seed(s.r.t),
		OldClusters: max(32, int(s.row.size*84/100/(512*units.MiB))), // one for each L2 table of qcow2
	}
	s.await(func() (err error) {
		s.data, err = integrity.Prepare(s.r.ctx(waitTimeout), config)
		return err
	})
	s.written = false
	if s.row.isVM() && s.row.format == "qcow2" {
		// Reopen the image. With its metadata in QEMU's cache, a block job scans it too fast to race with the writers.
		v, _ := s.volume(s.id)
		s.must("set 100 --delete %s", s.row.disk)
		s.must("set 100 --set %s=%s%s", s.row.disk, v.ID, s.row.options)
	}
}

// replaceUsedDisk replaces a disk that the writers have used. An image that a QEMU mirror job wrote may have no
// unallocated clusters left.
func (s *integrityGuest) replaceUsedDisk() {
	if !s.written {
		return
	}
	if !s.row.isVM() {
		s.must("shutdown 100")
	}
	s.remove(s.row.disk)
	s.must("set 100 --set %s=%s", s.row.disk, s.newVolume())
	if !s.row.isVM() {
		s.must("start 100")
	}
	s.prepare()
}

func (s *integrityGuest) remove(disk string) {
	s.must("set 100 --delete %s", disk)
	s.must("set 100 --delete unused0")
}

func (s *integrityGuest) command(format string, args ...any) string {
	if s.row.isVM() {
		return "vm " + fmt.Sprintf(format, args...)
	}
	return "ct " + fmt.Sprintf(format, args...)
}

// must runs a subcommand of `sauh vm` or `sauh ct`.
func (s *integrityGuest) must(format string, args ...any) cliResult {
	s.r.t.Helper()
	return s.r.Must(s.node, s.command(format, args...))
}

// busyLoad leaves an emulated guest and the operation some CPU time on two cores.
var busyLoad = integrity.Load{Writers: 8, Rate: 400, NewClusters: 128}

// mirrorLoad allocates clusters so often that several allocations happen while a mirror job scans a large image, which
// takes about 0.1 s.
func (s *integrityGuest) mirrorLoad() integrity.Load {
	if s.row != largeQcow2 || s.written {
		return busyLoad
	}
	return integrity.Load{Writers: 16, Rate: 1000, NewClusters: 8192}
}

// start returns once the writers are running.
func (s *integrityGuest) start(load integrity.Load) *integrity.Writers {
	s.r.t.Helper()
	w := s.data.Start(s.r.t.Context(), load)
	s.r.t.Cleanup(func() { w.Stop() })
	s.written = true
	s.mustWrite(w, 4*load.Writers)
	return w
}

func (s *integrityGuest) mustWrite(w *integrity.Writers, requests int) {
	s.r.t.Helper()
	testutil.Must(s.r.t, w.Wait(s.r.ctx(waitTimeout), requests))
}

// writeHistory is what the writers did before, during and after an action.
type writeHistory struct {
	*integrity.History
	// instant is the expected content of a snapshot, clone or backup that the action took.
	instant integrity.Expectation
}

// underLoad runs an action while the guest writes, and then checks the guest's disk and how often it booted.
func (s *integrityGuest) underLoad(load integrity.Load, restarts int, action func()) writeHistory {
	s.r.t.Helper()
	w, from := s.start(load), time.Now()
	action()
	to := time.Now()
	s.mustWrite(w, 8*load.Writers)
	h := w.Stop()
	s.r.t.Logf("took %v, longest pause %v", to.Sub(from).Round(time.Millisecond),
		h.LongestPause().Round(time.Millisecond))
	s.mustHaveContent(h.Latest(), restarts)
	return writeHistory{h, h.Instant(from, to)}
}

// runLive is underLoad for one command that must not restart the guest.
func (s *integrityGuest) runLive(format string, args ...any) writeHistory {
	s.r.t.Helper()
	return s.underLoad(busyLoad, 0, func() { s.must(format, args...) })
}

// runWhileStopped runs one command between a shutdown and a start. Even the unflushed writes must survive that.
func (s *integrityGuest) runWhileStopped(format string, args ...any) {
	s.r.t.Helper()
	w := s.start(busyLoad)
	s.mustWrite(w, 200)
	h, end := w.Stop(), time.Now()
	s.must("shutdown 100")
	s.must(format, args...)
	s.must("start 100")
	s.mustHaveContent(h.Instant(end, end), 1)
}

func (s *integrityGuest) mustHaveContent(want integrity.Expectation, restarts int) {
	s.r.t.Helper()
	report := s.mustVerify("disk", func() (integrity.Report, error) {
		return s.data.Verify(s.r.ctx(waitTimeout), want)
	})
	if report.Restarts != restarts {
		s.r.t.Errorf("the guest restarted %d times, want %d", report.Restarts, restarts)
	}
	s.checkImage(s.id)
}

func (s *integrityGuest) mustVerify(what string, verify func() (integrity.Report, error)) (report integrity.Report) {
	s.r.t.Helper()
	s.await(func() (err error) {
		report, err = verify()
		return err
	})
	s.r.t.Logf("%s: %s: %v", clock(), what, report)
	if !report.OK() {
		s.r.t.Errorf("the %s is damaged", what)
	}
	return report
}

// copyMustHaveContent checks the disk of guest 101, the clone or restore, and destroys that guest. The original VM
// reads the disk, which saves two boots.
func (s *integrityGuest) copyMustHaveContent(want integrity.Expectation) {
	s.r.t.Helper()
	s.checkImage(101)
	disk := strings.Replace(s.row.disk, "1", "2", 1)
	verify := func() (integrity.Report, error) {
		return s.data.VerifyCopy(s.r.ctx(waitTimeout), guestDevices[disk], want)
	}
	if s.row.isVM() {
		s.must("disk reassign 101 %s 100 --as %s", s.row.disk, disk)
		s.mustVerify("copy", verify)
		s.remove(disk)
	} else {
		s.must("shutdown 100")
		s.must("start 101") // it has the same IP address as the original
		s.mustVerify("copy", verify)
		s.must("stop 101")
		s.must("start 100")
	}
	s.must("destroy 101")
}

// volume returns the workload's volume of a guest, and the guest's node.
func (s *integrityGuest) volume(id model.VMID) (storage.Volume, string) {
	t, n3 := s.r.t, s.r.API("n3")
	t.Helper()
	_, volid, _ := strings.Cut(s.must("config %d", id).out, "\n"+s.row.disk+": ")
	volid, _, _ = strings.Cut(volid, ",")
	name, _, _ := strings.Cut(volid, ":")
	node := testutil.Value(n3.Guest(s.r.ctx(waitTimeout), id))(t).Node
	all := testutil.Value(n3.Content(s.r.ctx(waitTimeout), node, name))(t)
	i := slices.IndexFunc(all, func(v storage.Volume) bool { return v.ID == volid })
	if i < 0 {
		t.Fatalf("%s has no volume %q, only %v", node, volid, all)
	}
	return all[i], node
}

// checkImage checks the metadata of a qcow2 image that is closed, or idle and flushed.
func (s *integrityGuest) checkImage(id model.VMID) {
	s.r.t.Helper()
	v, node := s.volume(id)
	if v.Format != "qcow2" {
		return
	}
	path := strings.TrimSpace(s.r.Must(node, "pvesm path "+v.ID).out)
	out, err := s.r.Exec(s.r.ctx(waitTimeout), node, "qemu-img", "check", "-U", "-f", "qcow2", path).CombinedOutput()
	const onlyLeaks = 3 // a killed QEMU may leave unreferenced clusters, which only take space
	if exit := new(exec.ExitError); err != nil && (!errors.As(err, &exit) || exit.ExitCode() != onlyLeaks) {
		s.r.t.Errorf("qemu-img check %s: %v\n%s", v.ID, err, out)
	}
}

// mustBeThin compares the volume's allocation with what the guest has written.
func (s *integrityGuest) mustBeThin() {
	s.r.t.Helper()
	v, _ := s.volume(s.id)
	perCluster := int64(2 * integrity.ClusterSize)
	if s.row.storage == "fast" || s.row.hasNoHoles() {
		perCluster = units.MiB // without a precise map of the source, a mirror finds zeroes in pieces of this size
	}
	switch name, image, _ := strings.Cut(v.ID, ":"); {
	case name == s.row.storage && s.row.hasNoHoles():
		return
	case name == "fast":
		var usage struct {
			Images []struct {
				Used int64 `json:"used_size"`
			}
		}
		testutil.Must(s.r.t, json.Unmarshal([]byte(s.r.Shell("n3", "rbd du --format json 2>/dev/null "+image)), &usage))
		v.Used, perCluster = usage.Images[0].Used, 4*units.MiB // whole objects
	}
	// Add the metadata of qcow2, and the first buffer of a mirror or a container's file system.
	limit := s.data.UsedBytes()/integrity.ClusterSize*perCluster + v.Size/4096 + 20*units.MiB
	limit = min(limit, v.Size*3/4)
	s.r.t.Logf("%s uses %d of %d MiB for %d MiB of data", v.ID, v.Used>>20, v.Size>>20, s.data.UsedBytes()>>20)
	if v.Used == 0 || v.Used > limit {
		s.r.t.Errorf("%s is not thin: it uses %d MiB, want at most %d", v.ID, v.Used>>20, limit>>20)
	}
}
