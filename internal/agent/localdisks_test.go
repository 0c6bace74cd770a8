package agent

import (
	"bytes"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// The node is both sides of the move here, one after the other.
func TestAGuestThatRunsTakesAlongWhatItsCloudInitWasTold(t *testing.T) {
	needsQemuImg(t)
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	n.storage("own", "")
	const volume = "own:100/vm-100-cloudinit.qcow2"
	drv := must1(n.m.storages.driver("own"))(t)
	write := func(id, text string) {
		t.Helper()
		file, format, err := drv.File(t.Context(), id)
		must(t, err)
		must(t, qemu.WriteImage(t.Context(), file, format, []byte(text), filepath.Join(t.TempDir(), "passing")))
	}
	must1(drv.Allocate(t.Context(), cloudInitVolume(100, storage.QCOW2)))(t)
	told := string(bytes.Repeat([]byte("user: ann\n"), 3000))
	write(volume, told)
	file := "ciuser: bob\nscsi0: nas:100/vm-100-disk-0.raw\nscsi9: " + volume + ",media=cdrom\n\n[one]\nscsi9: " + volume + ",media=cdrom\nsnaptime: 1\n"
	n.put(model.GuestConfigKey("n1", 100), file)
	n.runsAs(aRunningGuest(
		qemu.Disk{ID: "scsi0", Volume: "nas:100/vm-100-disk-0.raw", Format: storage.Raw},
		qemu.Disk{ID: "scsi9", Volume: volume, Format: storage.QCOW2, CDROM: true, ReadOnly: true},
	))
	d := n.m.departures
	f := must1(d.files.readable(100))(t)
	set := must1(d.storages.known())(t)
	along, err := d.disksAlong(t.Context(), f, vmOf(n.m.procs.get(100)), set, "")
	must(t, err)
	want := []move.Disk{{Node: along[0].Node, Volume: volume, Storage: "own", Format: "qcow2", Size: cloudinit.DriveSize, Medium: true}}
	if diff := cmp.Diff(want, along); diff != "" || len(move.Written(along)) > 0 {
		t.Fatal(diff)
	}
	content, err := d.runtime.readMedia(t.Context(), 100, along, set)
	must(t, err)

	n.delete(model.GuestConfigKey("n1", 100))
	n.put(model.GuestConfigKey("n2", 100), file)
	a := n.m.arrivals
	for range 2 { // an earlier try may have left something
		write(volume, told+told)
		made, err := a.allocate(t.Context(), 100, along, content)
		must(t, err)
		if made[volume] != volume {
			t.Errorf("it is %s now", made[volume])
		}
		if got := must1(d.runtime.readMedia(t.Context(), 100, along, set))(t)[volume]; string(got) != told {
			t.Errorf("the drive has %d bytes, and had %d", len(got), len(told))
		}
	}
	must(t, a.leftovers.clear(t.Context(), 100, t.Logf))
	if left := n.volumes("own"); len(left) > 0 {
		t.Errorf("the guest did not arrive, and %q are left", left)
	}
}

func TestATPMGetsAVolumeOfItsOwnWhereverItsGuestGoes(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	volume := n.allocate("nas", 100)
	file := "memory: 32\ntpmstate0: " + volume + ",version=v2.0\n"
	n.put(model.GuestConfigKey("n1", 100), file)
	n.runsAs(aRunningGuest(qemu.Disk{ID: "tpmstate0", Volume: volume, Format: storage.Raw, TPM: "v2.0"}))
	d, a := n.m.departures, n.m.arrivals
	set := must1(d.storages.known())(t)
	along, err := d.disksAlong(t.Context(), must1(d.files.readable(100))(t), vmOf(n.m.procs.get(100)), set, "")
	must(t, err)
	want := []move.Disk{{Node: along[0].Node, Volume: volume, Storage: "nas", Format: "raw", Size: qemu.TPMStateSize, State: true}}
	if diff := cmp.Diff(want, along); diff != "" || len(move.Written(along)) > 0 {
		t.Fatal(diff)
	}

	made, err := a.allocate(t.Context(), 100, along, nil)
	must(t, err)
	if made[volume] == "" || made[volume] == volume {
		t.Fatalf("two TPMs write %s", volume)
	}
	must(t, a.leftovers.clear(t.Context(), 100, t.Logf))
	if diff := cmp.Diff([]string{volume}, n.volumes("nas")); diff != "" {
		t.Errorf("the guest did not arrive: %s", diff)
	}

	made, err = a.allocate(t.Context(), 100, along, nil)
	must(t, err)
	must(t, d.leave(100, along, false))
	n.delete(model.GuestConfigKey("n1", 100))
	n.put(model.GuestConfigKey("n2", 100), string(pveconf.RenameVolumes([]byte(file), made)))
	must(t, a.leftovers.clear(t.Context(), 100, t.Logf))
	if diff := cmp.Diff([]string{made[volume]}, n.volumes("nas")); diff != "" {
		t.Errorf("the guest is elsewhere: %s", diff)
	}
}

func TestAGuestWithSnapshotsOfItsTPMStaysWhileItRuns(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	const state = "tpmstate0: nas:100/vm-100-disk-1.raw,version=v2.0\n"
	n.put(model.GuestConfigKey("n1", 100), state+"\n[one]\nsnaptime: 1\n"+state)
	n.runsAs(aRunningGuest(qemu.Disk{ID: "tpmstate0", Volume: "nas:100/vm-100-disk-1.raw", Format: storage.Raw, TPM: "v2.0"}))
	d := n.m.departures
	_, err := d.disksAlong(t.Context(), must1(d.files.readable(100))(t), vmOf(n.m.procs.get(100)), must1(d.storages.known())(t), "")
	refused(t, err, model.ErrBusy, "guest 100 cannot move while it runs: its TPM gets another volume then, and its snapshots have the state in this one: delete its snapshots, or shut it down and move it then")
}

func TestAGuestTakesAlongTheUnusedVolumesThatOnlyItsNodeHas(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	n.storage("own", "")
	disk, unused := n.allocate("own", 100), n.allocate("own", 100)
	shared := "scsi0: nas:100/vm-100-disk-0.raw\nunused0: " + unused + "\nunused1: nas:100/vm-100-disk-1.raw\nunused2: " + n.allocate("own", 101) + "\n"
	d := n.m.departures
	along := func(file string) []move.Disk {
		t.Helper()
		n.put(model.GuestConfigKey("n1", 100), file)
		return must1(d.disksAlong(t.Context(), must1(d.files.readable(100))(t), vmOf(n.m.procs.get(100)), must1(d.storages.known())(t), ""))(t)
	}
	idle := move.Disk{Volume: unused, Storage: "own", Format: "raw", Idle: true}
	if diff := cmp.Diff([]move.Disk{{Volume: disk, Storage: "own", Format: "raw"}, idle}, along("scsi1: "+disk+"\n"+shared)); diff != "" {
		t.Errorf("while it is off: %s", diff)
	}
	if got := along(shared); got != nil {
		t.Errorf("it waits for %+v, and its disks stay where they are", got)
	}
	n.runsAs(aRunningGuest(qemu.Disk{ID: "scsi1", Volume: disk, Format: storage.Raw}))
	if got := along("scsi1: " + disk + "\n" + shared); len(got) != 2 || len(move.Written(got)) != 1 || got[1] != idle {
		t.Errorf("while it runs: %+v", got)
	}
}

func TestVolumesThatNobodyHasOpenGoToStoragesOfTheirOwnKindAlone(t *testing.T) {
	n := newNode(t)
	n.put(storageCfgKey, "lvm: thick\n\tvgname a\n\tcontent images\n\nlvmthin: thin\n\tvgname b\n\tthinpool p\n\tcontent images\n\nzfspool: tank\n\tpool tank\n\tcontent images\n\n"+
		"dir: own\n\tpath /own\n\tcontent images\n\ndir: more\n\tpath /more\n\tcontent images\n")
	d := n.m.departures
	moves := func(key, from, to string) error {
		n.put(model.GuestConfigKey("n1", 100), "scsi1: "+to+":vm-100-disk-1\n"+key+": "+from+":vm-100-disk-0\n")
		_, err := d.disksAlong(t.Context(), must1(d.files.readable(100))(t), nil, must1(d.storages.known())(t), to)
		return err
	}
	for _, pair := range [][2]string{{"thick", "thin"}, {"thin", "thick"}, {"own", "more"}, {"tank", "tank"}} {
		must(t, moves("scsi0", pair[0], pair[1]))
	}
	for _, pair := range [][2]string{{"thick", "own"}, {"own", "thin"}, {"tank", "own"}, {"thin", "tank"}} {
		refused(t, moves("scsi0", pair[0], pair[1]), model.ErrInvalid, "targetstorage: scsi0 ("+pair[0]+":vm-100-disk-0) cannot come along to storage '"+pair[1]+
			"', which is of another kind: bring it to a storage of that kind first, with `sauh vm disk move 100 scsi0`")
	}
	refused(t, moves("unused0", "thin", "own"), model.ErrInvalid, "targetstorage: unused0 (thin:vm-100-disk-0) cannot come along to storage 'own', which is of another kind: "+
		"delete it first, with `sauh vm set 100 --delete unused0`, or attach it and move it")
}

func TestACloneMovesBeforeItsFirstStart(t *testing.T) {
	n := newNode(t)
	n.storage("own", "")
	d := n.m.departures
	d.live = allOnline{}
	const volume = "own:100/vm-100-cloudinit.raw"
	n.leadsTo(d.peers, "n9", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if strings.HasSuffix(r.URL.Path, volumePath) {
			_, _ = w.Write(mustJSON(peerAnswer[string]{Data: volume}))
			return
		}
		_, _ = w.Write([]byte("{}"))
	})
	n.put(model.LivePrefix+"n1", "{}")
	n.put(model.LivePrefix+"n9", "{}")
	const file = "ide2: " + volume + ",media=cdrom\n"
	n.put(model.GuestConfigKey("n1", 100), file)
	n.follow()
	must(t, n.run(d.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n9"})))
	if got := n.get(model.GuestConfigKey("n9", 100)); got != file {
		t.Errorf("its file there is %q", got)
	}
}

func TestADiskThatWaitsForTheNextStartIsNotForgottenElsewhere(t *testing.T) {
	n := haNode(t)
	n.storage("own", "")
	const shared = "scsi0: nas:100/vm-100-disk-0.raw"
	waits := n.allocate("own", 100)
	n.put(model.GuestConfigKey("n1", 100), shared+"\n\n[PENDING]\nsata1: "+waits+"\nide2: own:100/vm-100-cloudinit.qcow2,media=cdrom\n")
	n.follow()
	d := n.m.departures
	along := func() ([]move.Disk, error) {
		return d.disksAlong(t.Context(), must1(d.files.readable(100))(t), vmOf(n.m.procs.get(100)), must1(d.storages.known())(t), "")
	}
	if diff := cmp.Diff([]move.Disk{{Volume: waits, Storage: "own", Format: "raw"}}, must1(along())(t)); diff != "" {
		t.Errorf("while it is off: %s", diff)
	}
	const why = "sata1 is on storage own, which is not shared"
	if seen := haGuests(n.m.mirror.Snapshot(), n.clusterRecords(), "n1")[0]; seen.Local != why || len(seen.Storages) != 1 {
		t.Errorf("HA sees %+v", seen)
	}
	n.runsAs(aRunningGuest(qemu.Disk{ID: "scsi0", Volume: "nas:100/vm-100-disk-0.raw", Format: storage.Raw}))
	_, err := along()
	refused(t, err, model.ErrBusy, "guest 100 cannot move: sata1 ("+waits+") is on a storage that is not shared: it waits for the guest's next start, so switch the guest off and on first")
}

// The source is lost in the middle of a move, and the guest starts on a third node, where its other disks are.
func TestAnUnusedVolumeStaysUntilItsGuestHasLeftWithACopy(t *testing.T) {
	n := newNode(t)
	n.storage("own", "")
	unused := n.allocate("own", 100)
	n.put(model.GuestConfigKey("n3", 100), "unused0: "+unused+"\n")
	d, along := n.m.departures, []move.Disk{{Volume: unused, Storage: "own", Format: "raw", Idle: true}}
	must(t, d.leave(100, along, false))
	must(t, d.leftovers.clear(t.Context(), 100, t.Logf))
	if got := n.volumes("own"); len(got) != 1 {
		t.Errorf("before the guest has left there are %q", got)
	}
	must(t, d.leave(100, along, true))
	must(t, d.leftovers.clear(t.Context(), 100, t.Logf))
	if got := n.volumes("own"); len(got) != 0 {
		t.Errorf("after it has left there are %q", got)
	}
}

func TestAGuestIsToldWhichCDKeepsItFromMoving(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "\tshared 1\n")
	n.storage("own", "")
	d := n.m.departures
	moves := func(file string) error {
		t.Helper()
		n.put(model.GuestConfigKey("n1", 100), file)
		_, err := d.disksAlong(t.Context(), must1(d.files.readable(100))(t), vmOf(n.m.procs.get(100)), must1(d.storages.known())(t), "")
		return err
	}
	const inDrive = "ide2: own:iso/a.iso,media=cdrom\n"
	const told = "guest 100 cannot move with the CD own:iso/a.iso, which is on a storage that is not shared: take it out by `sauh vm set 100 --set ide2=none,media=cdrom`"
	must(t, moves("ide2: nas:iso/a.iso,media=cdrom\n"))
	must(t, moves("\n[one]\nsnaptime: 1\n"+inDrive)) // it may be missing there when the guest goes back to that
	refused(t, moves(inDrive), model.ErrBusy, told)
	n.runsAs(aRunningGuest(qemu.Disk{ID: "ide2", Volume: "own:iso/a.iso", Format: storage.Raw, CDROM: true, ReadOnly: true}))
	refused(t, moves(inDrive), model.ErrBusy, told)
}

func TestAGuestSeesNoMoreOfALongerVolumeThanItHad(t *testing.T) {
	n := newNode(t)
	n.storage("own", "")
	volume := n.allocate("own", 100)
	set := must1(n.m.storages.known())(t)
	disk := qemu.Disk{ID: "virtio0", Volume: volume, Format: storage.Raw}
	length := must1(lengthOf(t.Context(), disk, set))(t)
	for had, want := range map[int64]int64{length: 0, length - 512: length - 512} {
		s := qemu.Spec{Disks: []qemu.Disk{disk}}
		r := move.StartRequest{Volumes: map[string]string{"other:a": volume}, Disks: []move.Disk{{Volume: "other:a", Size: had}}}
		must(t, asLong(t.Context(), s, r, set))
		if got := s.Disks[0].Bytes; got != want {
			t.Errorf("of %d bytes a guest that had %d sees %d, want %d", length, had, got, want)
		}
	}
}
