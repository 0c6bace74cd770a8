package disks_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

const firstDisk = "drive-virtio0"

// capture begins a capture of guest 100, which is an HA resource.
func (b *fixture) capture(r capture.Request) *capture.Capture {
	b.t.Helper()
	r.ID, r.Config, r.Logf = 100, b.conf(100), b.t.Logf
	c, err := disks.VMCapturer{Disks: b.Service, Managed: func(model.VMID) bool { return true }}.Begin(b.t.Context(), r)
	b.must(err)
	return c
}

func (b *fixture) connect(e backup.Export) *nbd.Conn {
	b.t.Helper()
	conn, err := net.FileConn(e.Socket)
	b.must(err)
	contexts := []string{nbd.Allocation}
	if e.Bitmap != "" {
		contexts = append(contexts, nbd.Dirty(e.Bitmap))
	}
	image, err := nbd.Open(b.t.Context(), conn, e.Name, contexts...)
	b.must(err)
	b.t.Cleanup(image.Abort)
	return image
}

// wantFirstBytes checks the first bytes of an image.
func (b *fixture) wantFirstBytes(image *nbd.Conn, want byte) {
	b.t.Helper()
	data := make([]byte, 4096)
	_, err := image.Read(data, 0)
	if err != nil || bytes.Count(data, []byte{want}) != len(data) {
		b.t.Errorf("the disk starts with %d, want %d; %v", data[0], want, err)
	}
}

// guestIO runs a qemu-io command on the first disk of guest 100, through its device.
func (b *fixture) guestIO(command string) {
	b.t.Helper()
	line := fmt.Sprintf("qemu-io -d /machine/peripheral/virtio0/virtio-backend %q", command)
	b.must(b.process(100).Execute(b.t.Context(), "human-monitor-command", map[string]string{"command-line": line}, nil))
}

// backUp captures guest 100 for a track (the series of incremental backups to one storage). For the first disk, it
// returns the ID of this capture, that of the capture it builds on, and the offsets that changed in between.
func (b *fixture) backUp(track string, stored bool) (mark, base string, changed []int64) {
	b.t.Helper()
	c := b.capture(capture.Request{Track: track})
	e := c.Exports[firstDisk]
	if e.Bitmap != "" {
		image := b.connect(e)
		parts, err := image.Status(nbd.Dirty(e.Bitmap), 0, image.Size())
		b.must(err)
		for _, p := range parts {
			if p.Flags != 0 {
				changed = append(changed, p.Offset)
			}
		}
	}
	b.must(c.End(b.t.Context(), stored))
	return c.Disks[0].Mark, e.Base, changed
}

func (b *fixture) set(id model.VMID, key, value string) {
	b.t.Helper()
	b.must(b.Edit(b.t.Context(), id, "test", func(conf *pveconf.Guest) error { return conf.Set(key, value) }))
}

func (b *fixture) lockForBackup(id model.VMID) {
	b.t.Helper()
	_, err := b.LockForBackup(b.t.Context(), id)
	b.must(err)
}

func TestOnlyThisNodesOwnBackupLockIsRemoved(t *testing.T) {
	b := newFixture(t)
	b.guest(100)
	b.lockForBackup(100)
	b.must(b.SweepBackup(t.Context(), 100))
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	b.wantUnlocked(100)

	b.lockForBackup(100)
	b.must(b.Remove(t.Context(), 100)) // HA recovers it elsewhere
	b.must(b.SweepBackup(t.Context(), b.BackupsLeft()[0]))
	b.guest(100)
	b.set(100, "lock", pveconf.LockBackup) // it is back, and a script locks it
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	if _, err := b.LockForBackup(t.Context(), 100); !errors.Is(err, model.ErrBusy) ||
		b.NeedsReconcile(100, b.conf(100), false) {
		t.Errorf("a backup under the lock %q: %v", b.conf(100).Lock(), err)
	}
}

func TestCaptureIsPointInTimeWhileGuestWrites(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.start(100)
	b.write(100, 5)
	c := b.capture(capture.Request{})
	b.wantQEMURunning(100)
	b.write(100, 10)
	want := []backup.Disk{{Device: firstDisk, Size: 1 << 20}, {Device: "drive-virtio1", Size: 1 << 20}}
	if diff := cmp.Diff(want, c.Disks); diff != "" {
		t.Error(diff)
	}
	b.wantFirstBytes(b.connect(c.Exports["drive-virtio1"]), 6)
	b.wantFirstBytes(b.connect(c.Exports[firstDisk]), 5)
	b.must(errors.Join(c.Check(t.Context(), nil), c.End(t.Context(), true)))
	b.wantNoCapture(100)
	b.stop(100)
	b.wantContent(100, 10)
}

func TestBitmapIsReplacedOnlyAfterSuccessfulBackup(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	first, base, _ := b.backUp("repo.a", true)
	if first == "" || base != "" {
		t.Fatalf("the first backup has mark %q and base %q", first, base)
	}
	b.guestIO("write 128k 4k")
	b.backUp("repo.a", false)
	if _, base, _ := b.backUp("repo", true); base != "" {
		t.Errorf("another storage has base %q", base)
	}
	b.guestIO("write 512k 4k")
	c := b.capture(capture.Request{Track: "repo.a"})
	b.guestIO("write 768k 4k") // belongs to the next backup
	b.adopt(100)
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	_ = c.End(t.Context(), false) // the agent (the per-node daemon) that began the capture is gone

	_, base, changed := b.backUp("repo.a", false)
	if diff := cmp.Diff([]int64{128 << 10, 512 << 10, 768 << 10}, changed); diff != "" || base != first {
		t.Errorf("base %q, want %q; %s", base, first, diff)
	}
	c = b.capture(capture.Request{Track: "repo.a"})
	b.guestIO("write 256k 4k")
	b.must(c.End(t.Context(), true))
	_, base, changed = b.backUp("repo.a", true)
	if diff := cmp.Diff([]int64{256 << 10}, changed); diff != "" || base != c.Disks[0].Mark {
		t.Errorf("base %q, want %q; %s", base, c.Disks[0].Mark, diff)
	}
	marks, err := dirty.Disk{QEMU: b.process(100), Node: firstDisk}.Marks(t.Context())
	if len(marks) > 0 || err != nil {
		t.Errorf("replication sees %v, %v", marks, err)
	}
}

func TestReplicationContinuesDuringACapture(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.set(100, "virtio1", "nas:100/vm-100-disk-1.raw,backup=0")
	b.start(100)
	b.backUp("repo", true)
	b.lockForBackup(100)
	c := b.capture(capture.Request{Track: "repo"})
	image, p := b.connect(c.Exports[firstDisk]), b.process(100)
	var volumes []dirty.Volume
	for _, d := range p.Spec().Disks {
		volumes = append(volumes, dirty.Volume{
			QEMU: p, Device: d.ID, Object: d.Object(), Node: d.Node(), Socket: p.Spec().NBDSocket(),
			Scratch: func(ctx context.Context, size int64) (string, func(), error) {
				return b.storages["nas"].(*dir.Driver).Scratch(ctx, d.Volume, size)
			},
		})
	}
	sync := func(from, to string, value int) {
		t.Helper()
		b.write(100, value)
		b.must(dirty.Snapshot(t.Context(), volumes, nil, to, func(begin func(context.Context) error) error {
			return b.SnapshotForSync(t.Context(), 100, nil, to, begin)
		}))
		b.wantQEMURunning(100)
		b.write(100, 99)
		for i, v := range volumes {
			var sent bytes.Buffer
			b.must(v.Send(t.Context(), from, to, &sent))
			if !bytes.Contains(sent.Bytes(), bytes.Repeat([]byte{byte(value + i)}, 64<<10)) {
				t.Errorf("sync %s lacks what was written to %s before it", to, v.Device)
			}
		}
		b.wantFirstBytes(image, 1)
	}
	sync("", "one", 10)
	b.must(errors.Join(volumes[0].Release(t.Context()), volumes[1].Release(t.Context())))
	b.guestIO("write 512k 4k")
	zeroes := make([]byte, 4096)
	if _, err := image.Read(zeroes, 512<<10); err != nil || zeroes[0] != 0 {
		t.Errorf("after a sync, the capture has a later write: %v", err)
	}
	sync("one", "two", 20)

	b.adopt(100) // with both views in place
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	_ = c.End(t.Context(), false) // the agent that began the capture is gone
	b.wantNoCapture(100)
	b.wantUnlocked(100)
	b.stop(100)
	b.wantContent(100, 99)
}

func TestOnlyTheBitmapsOfTheLatestStoragesAreKept(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.start(100)
	for _, track := range []string{"a", "b", "c", "d", "a", "e"} {
		b.backUp(track, true)
	}
	for _, track := range []string{"a", "b", "c", "d", "e"} {
		if _, base, _ := b.backUp(track, false); (base == "") != (track == "b") {
			t.Errorf("storage %s has base %q", track, base)
		}
	}
}

func TestABitmapIsTrustedOnlyWhileItHasAllChanges(t *testing.T) {
	testutil.Slow(t, "starts QEMU several times")
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	ctx := t.Context()
	for _, step := range []struct {
		name    string
		trusted bool
		do      func() error
	}{
		{"snapshot", true, func() error {
			return b.Snapshot(ctx, 100, disks.SnapshotRequest{Name: "one", Memory: true}, t.Logf)
		}},
		{"clone", true, func() error { return b.Clone(ctx, 100, disks.CloneRequest{NewID: 101}, t.Logf) }},
		{"rollback", false, func() error { return b.Rollback(ctx, 100, "one", true, t.Logf) }},
		{"resize", false, func() error { return b.Resize(ctx, 100, "virtio0", disks.Size{Bytes: 2 << 20}, t.Logf) }},
		{"move", false, func() error {
			return b.Move(ctx, 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf)
		}},
		{"replacement", false, func() error {
			p := b.process(100)
			with := p.Spec()
			qmptest.Eject(t, with.SpareSocket())
			return errors.Join(p.Change(ctx, with.Without("virtio0"), "virtio0"), p.Change(ctx, with, "virtio0"))
		}},
		{"restart", false, func() error { b.stop(100); return b.Start(ctx, 100, nil, t.Logf) }},
		{"sharing", false, func() error { b.files[102] = b.files[100]; return nil }},
	} {
		b.backUp("repo", true)
		b.must(step.do())
		if _, base, _ := b.backUp("repo", false); (base != "") != step.trusted {
			t.Errorf("after the %s, the base is %q", step.name, base)
		}
	}
}

func TestAFullScratchImageBreaksTheCaptureAndNotTheGuest(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.ScratchDir = b.mountSmall("small", 2)
	b.start(100)

	c := b.capture(capture.Request{})
	image := b.connect(c.Exports[firstDisk])
	fillUp(b.ScratchDir)
	var readErr error
	testutil.Eventually(t, "the capture is aborted", func() bool {
		_, readErr = image.Read(make([]byte, 512), 0)
		return readErr != nil
	})
	if err := c.Check(t.Context(), readErr); !errors.Is(err, storage.ErrNoSpace) {
		t.Errorf("error %v", err)
	}
	b.must(c.End(t.Context(), false))

	c = b.capture(capture.Request{}) // no scratch data is left to lose, so only QEMU notices
	image = b.connect(c.Exports[firstDisk])
	b.write(100, 10)
	b.wantQEMURunning(100)
	_, readErr = image.Read(make([]byte, 512), 0)
	if err := c.Check(t.Context(), readErr); err == nil || !strings.Contains(err.Error(), "overwrites on virtio0") {
		t.Errorf("error %v", err)
	}
	b.must(c.End(t.Context(), false))
	b.stop(100)
	b.wantContent(100, 10)
}

func TestAReaderThatStopsInTheMiddleOfAReplyCannotBlockQEMU(t *testing.T) {
	testutil.Slow(t, "waits until QEMU counts as blocked")
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.start(100)
	b.guestIO("write -P 9 0 1M")
	c := b.capture(capture.Request{})
	socket := c.Exports[firstDisk].Socket
	b.connect(c.Exports[firstDisk])
	request, err := binary.Append(nil, binary.BigEndian, []uint32{0x25609513, 0, 0, 1, 0, 0, 1 << 20}) // read it all
	b.must(err)
	_, err = socket.Write(request)
	b.must(err)
	_, err = socket.Read(make([]byte, 1))
	b.must(err)
	b.write(100, 10)

	conn, err := b.process(100).QMP(t.Context())
	b.must(err)
	ctx, cancel := context.WithTimeout(t.Context(), testutil.Timeout)
	defer cancel()
	b.must(conn.Execute(ctx, "stop", nil, nil)) // completes all requests, as the reset of a disk does
	if err := c.Check(t.Context(), errors.New("closed")); !strings.Contains(err.Error(), "stopped responding") {
		t.Errorf("error %v", err)
	}
	b.must(c.End(t.Context(), false))
	b.wantNoCapture(100)
}

func TestScratchVolumesAreDeletedAfterAPowerLoss(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.start(100)
	c := b.capture(capture.Request{Fleecing: "fast"})
	b.write(100, 10)
	b.wantVolumeCount(100, 4)
	b.wantFirstBytes(b.connect(c.Exports[firstDisk]), 1)
	b.must(c.End(t.Context(), true))
	b.wantVolumeCount(100, 2)
	b.wantNoCapture(100)

	c = b.capture(capture.Request{Fleecing: "fast"})
	b.stop(100)
	if diff := cmp.Diff([]model.VMID{100}, b.Scratch().GuestsWithVolumes()); diff != "" {
		t.Error(diff)
	}
	b.must(b.Scratch().Free(t.Context(), 100))
	b.wantVolumeCount(100, 2)
	if err := c.Check(t.Context(), errors.New("closed")); !strings.Contains(err.Error(), "guest 100 stopped") {
		t.Errorf("error %v", err)
	}
	b.must(c.End(t.Context(), false))
}

func TestACaptureIncludesTheFirmwareVariablesAndTheTPM(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	if _, err := exec.LookPath(qemu.TPMEmulator); err != nil {
		t.Skip("needs " + qemu.TPMEmulator)
	}
	b.guest(100, storage.Raw)
	allocate := func(size int64) string {
		v, err := b.storages["fast"].Allocate(t.Context(), storage.Allocation{
			VMID: 100, Format: storage.Raw, Size: size,
		})
		b.must(err)
		return v.ID
	}
	tpm := allocate(qemu.TPMStateSize)
	b.set(100, "bios", "ovmf")
	b.set(100, "memory", "128")
	b.set(100, "efidisk0", allocate(528<<10)+",efitype=4m")
	b.set(100, "tpmstate0", tpm+",version=v2.0")
	b.start(100)
	b.must(b.process(100).Execute(t.Context(), "stop", nil, nil))
	c := b.capture(capture.Request{Track: "repo"})
	path, _ := b.path(tpm)
	state, err := os.ReadFile(path)
	b.must(err)
	got := c.Exports["drive-tpmstate0-backup"].Data
	if len(got) != qemu.TPMStateSize || !bytes.HasPrefix(got, state) || len(bytes.Trim(got, "\x00")) == 0 {
		t.Errorf("the TPM's state has %d bytes, and differs or is empty", len(got))
	}
	if size := b.connect(c.Exports["drive-efidisk0"]).Size(); size != 528<<10 {
		t.Errorf("the firmware variables have %d bytes", size)
	}
	b.must(c.End(t.Context(), true))
	if s, err := b.process(100).Status(t.Context()); err != nil || s.Running {
		t.Errorf("a paused guest is %+v after a capture, %v", s, err)
	}
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	cloned, _ := b.conf(101).TPMState()
	path, _ = b.path(cloned.Volume)
	if state, err = os.ReadFile(path); err != nil || !bytes.Equal(state, got) {
		t.Errorf("the clone's TPM has another state, %v", err)
	}
}

// withGuestAgent replaces the socket of the guest agent of guest 100 with a fake agent. frozen runs inside the freeze.
func (b *fixture) withGuestAgent(frozen func()) *qgatest.Agent {
	b.t.Helper()
	inside, socket := qgatest.Start(), b.process(100).Spec().AgentSocket()
	b.t.Cleanup(inside.Close)
	inside.Handle("guest-fsfreeze-freeze", func(json.RawMessage) (any, error) { frozen(); return 1, nil })
	inside.Handle("guest-fsfreeze-thaw", func(json.RawMessage) (any, error) { return 1, nil })
	b.must(os.Remove(socket))
	b.must(inside.Listen(b.t.Context(), socket))
	return inside
}

func TestFileSystemsAreFrozenOnlyWhileCaptureStarts(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	b.guest(100, storage.Raw, storage.Raw)
	b.set(100, "agent", "1")
	b.start(100)
	var recorded qemu.Capture
	inside := b.withGuestAgent(func() { recorded = b.process(100).Capture(); b.write(100, 7) })
	wantCommands := func(want ...string) {
		t.Helper()
		got := slices.DeleteFunc(inside.Commands(), func(c string) bool { return !strings.Contains(c, "fsfreeze") })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	}
	const freeze, thaw = "guest-fsfreeze-freeze", "guest-fsfreeze-thaw"
	c := b.capture(capture.Request{})
	wantCommands(freeze, thaw)
	b.wantFirstBytes(b.connect(c.Exports[firstDisk]), 7)
	b.must(c.End(t.Context(), true))

	b.set(100, "agent", "1,freeze-fs-on-backup=0")
	b.must(b.capture(capture.Request{}).End(t.Context(), true))
	wantCommands(freeze, thaw)

	// The node's agent dies while the guest is frozen for the capture.
	b.lockForBackup(100)
	b.must(errors.Join(b.process(100).NoteCapture(recorded), b.process(100).Execute(t.Context(), "stop", nil, nil)))
	b.adopt(100)
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	wantCommands(freeze, thaw, thaw)
	b.wantQEMURunning(100)
	b.wantUnlocked(100)
	b.wantNoCapture(100)
}

func TestVMLeftPausedByInterruptedBackupIsResumed(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.set(100, "freeze", "1")
	b.lockForBackup(100)
	b.start(100)
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	if s, err := b.process(100).Status(t.Context()); err != nil || s.Running {
		t.Errorf("a guest that is configured to start paused is %+v, %v", s, err)
	}
	b.set(100, "freeze", "0")
	b.lockForBackup(100)
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	b.wantQEMURunning(100)
}

func TestBackupReaderDoesNotLockDisksOfStoppedHAGuest(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.set(100, "virtio1", "nas:100/vm-100-disk-1.raw,backup=0")
	c := b.capture(capture.Request{Track: "repo"})
	path, _ := b.path("nas:100/vm-100-disk-0.qcow2")
	want := map[string]backup.Export{firstDisk: {Path: path, Format: "qcow2", NoLock: true}}
	if diff := cmp.Diff(want, c.Exports); diff != "" {
		t.Error(diff)
	}
	image, err := nbd.ReadUnlocked(t.Context(), path, "qcow2")
	b.must(err)
	defer image.Abort()
	b.wantFirstBytes(image.Conn, 1)
	b.must(c.Confirm(t.Context()))

	b.start(100)
	b.must(b.Remove(t.Context(), 100)) // as after a recovery
	if err := c.Confirm(t.Context()); err == nil || !strings.Contains(err.Error(), "on another node") {
		t.Errorf("error %v", err)
	}
}

func TestContainerBackupLockIsRemovedWithItsCapture(t *testing.T) {
	b, _ := containerFixture(t)
	b.lockForBackup(200)
	busy := errors.New("still mounted")
	b.ReleaseContainer = func(context.Context, model.VMID) error { return busy }
	if err := b.Reconcile(t.Context(), 200, t.Logf); !errors.Is(err, busy) || b.conf(200).Lock() == "" {
		t.Errorf("error %v, lock %q", err, b.conf(200).Lock())
	}
	busy = nil
	b.must(b.Reconcile(t.Context(), 200, t.Logf))
	b.wantUnlocked(200)
}
