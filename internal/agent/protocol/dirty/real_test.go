package dirty_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp"
)

// machine is a qemu-system-x86_64 with one disk and an idle guest.
type machine struct {
	*qmp.Conn
	cmd *exec.Cmd
}

func (m *machine) Plug(ctx context.Context, command string, args any) error {
	return m.Execute(ctx, command, args, nil)
}

func (m *machine) GiveSocket(ctx context.Context, f *os.File, name string) error {
	return m.ExecuteWith(ctx, f, "getfd", map[string]string{"fdname": name}, nil)
}

// kill simulates a crash.
func (m *machine) kill() {
	_ = m.cmd.Process.Kill() // it may be gone
	_ = m.cmd.Wait()
	m.Close()
}

const volume = "local:100/vm-100-disk-0."

// fixture has a guest on one node, and the storage of another.
type fixture struct {
	t             *testing.T
	local, remote *dir.Driver
	volume        string
	otherVolumes  []string // the guest's other volumes; the last is the flash of its firmware
	guest         *machine
	job           string
	rate          int64
	failAfter     int // bytes after which the connection fails, 0 for never
	sent          int
	log           []string
	now           time.Time

	number, pausedAt int // the last number that a busy guest wrote, and the last one before its pause
}

func (r *fixture) volumes() []string { return append([]string{r.volume}, r.otherVolumes...) }

func newFixture(t *testing.T, format storage.Format, size int64) *fixture {
	testutil.NeedQEMU(t)
	for _, program := range []string{"qemu-img", "qemu-nbd", "qemu-io"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s", program)
		}
	}
	r := &fixture{
		t: t, local: newStorage(t), remote: newStorage(t), volume: volume + string(format), job: "100-0",
		now: time.UnixMilli(1e12),
	}
	if _, err := r.local.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: format, Size: size}); err != nil {
		t.Fatal(err)
	}
	r.boot()
	return r
}

func newStorage(t *testing.T) *dir.Driver {
	d, err := dir.New(dir.Config{Name: "local", Path: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func (r *fixture) boot() {
	r.t.Helper()
	image, err := r.local.Attach(r.t.Context(), r.volume)
	if err != nil {
		r.t.Fatal(err)
	}
	socket := filepath.Join(r.t.TempDir(), "qmp")
	board, others := r.otherVolumeArgs()
	cmd := exec.Command("qemu-system-x86_64", append(others,
		"-machine", board, "-accel", "tcg", "-m", "64", "-nodefaults", "-display", "none",
		"-qmp", "unix:"+socket+",server=on,wait=off",
		"-object", "iothread,id=io",
		"-blockdev", "driver=null-co,read-zeroes=on,size=1048576,node-name=drive-scsi0",
		"-device", "virtio-scsi-pci,id=scsi,iothread=io", "-device", "scsi-hd,bus=scsi.0,drive=drive-scsi0,id=scsi0",
		"-blockdev", "driver=null-co,read-zeroes=on,size=1048576,node-name=drive-sata0", "-device", "ahci,id=sata",
		"-device", "ide-hd,bus=sata.0,drive=drive-sata0,id=sata0",
		"-blockdev", fmt.Sprintf("driver=%s,node-name=drive-virtio0,discard=unmap,file.driver=file,file.filename=%s",
			image.Format, image.Path),
		"-device", "virtio-blk-pci,drive=drive-virtio0,id=virtio0,iothread=io")...)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.guest = &machine{cmd: cmd}
	if err := testutil.Poll(10*time.Millisecond, testutil.Timeout, func() (err error) {
		r.guest.Conn, err = qmp.Dial(r.t.Context(), socket)
		return err
	}); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(r.guest.kill)
}

// otherVolumeArgs returns the arguments for the guest's other volumes.
func (r *fixture) otherVolumeArgs() (board string, args []string) {
	if len(r.otherVolumes) == 0 {
		return "pc", nil
	}
	for _, v := range r.otherVolumes {
		image, err := r.local.Attach(r.t.Context(), v)
		if err != nil {
			r.t.Fatal(err)
		}
		d := r.diskOf(v)
		args = append(args, "-blockdev", fmt.Sprintf("driver=%s,node-name=%s,file.driver=file,file.filename=%s",
			image.Format, d.Node, image.Path))
		if d.Device != flash {
			args = append(args, "-device", "virtio-blk-pci,drive="+d.Node+",id="+d.Device)
		}
	}
	return "pc,pflash0=code,pflash1=drive-" + flash, append(args,
		"-blockdev", "driver=raw,node-name=code,read-only=on,file.driver=file,file.filename="+firmware)
}

// flash is the disk with the firmware's variables, and firmware is a firmware image that uses none.
const (
	flash    = "efidisk0"
	firmware = "/usr/share/seabios/bios-256k.bin"
)

// io runs a qemu-io command on the guest's disk.
func (r *fixture) io(command string) {
	r.t.Helper()
	r.ioOn("/machine/peripheral/virtio0/virtio-backend", command)
}

func (r *fixture) ioOn(device, command string) {
	r.t.Helper()
	var output string
	line := fmt.Sprintf("qemu-io -d %s %q", device, command)
	if err := r.guest.Execute(r.t.Context(), "human-monitor-command", map[string]string{"command-line": line},
		&output); err != nil || output != "" {
		r.t.Errorf("%s: %s %v", command, output, err)
	}
}

func (r *fixture) disk() dirty.Volume { return r.diskOf(r.volume) }

func (r *fixture) diskOf(volume string) dirty.Volume {
	i := slices.Index(r.otherVolumes, volume) + 1
	id := fmt.Sprintf("virtio%d", i)
	object := "/machine/peripheral/" + id
	if i > 0 && i == len(r.otherVolumes) {
		id, object = flash, "/machine/system.flash1"
	}
	var guest dirty.QEMU = r.guest
	if len(r.otherVolumes) > 0 {
		guest = busyQEMU{r.guest, r}
	}
	return dirty.Volume{
		Storage: r.local,
		QEMU:    guest, Device: id, Object: object, Node: "drive-" + id,
		Scratch: func(ctx context.Context, size int64) (string, func(), error) {
			return r.local.Scratch(ctx, volume, size)
		},
	}
}

func (r *fixture) Storage(volume string) (snapsync.Storage, error) { return r.diskOf(volume), nil }

func (r *fixture) Snapshot(ctx context.Context, _ model.VMID, volumes []string, name string) error {
	var all []dirty.Volume
	for _, v := range volumes {
		all = append(all, r.diskOf(v))
	}
	return dirty.Snapshot(ctx, all, nil, name, func(begin func(context.Context) error) error {
		if len(all) == 1 {
			return begin(ctx)
		}
		err := r.guest.Execute(ctx, "stop", nil, nil)
		r.pausedAt = r.number
		return errors.Join(err, begin(ctx), r.guest.Execute(ctx, "cont", nil, nil))
	})
}

func (r *fixture) receiver() snapsync.Receiver {
	return snapsync.Receiver{Storages: func() (map[string]snapsync.Storage, error) {
		return map[string]snapsync.Storage{"local": r.remote}, nil
	}}
}

func (r *fixture) Lineages(ctx context.Context, _ model.VMID, volumes []string) (map[string]storage.Lineage, error) {
	return r.receiver().LineagesWithPartials(ctx, volumes)
}

var errLinkDown = errors.New("the link is down")

// flakyLink counts the bytes that are sent, and fails after the limit.
type flakyLink struct {
	*fixture
	to io.Writer
}

func (c flakyLink) Write(p []byte) (int, error) {
	c.sent += len(p)
	if c.failAfter > 0 && c.sent > c.failAfter {
		return 0, errLinkDown
	}
	return c.to.Write(p)
}

func (r *fixture) Receive(
	ctx context.Context, _ model.VMID, v string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	in, out := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := send(flakyLink{r, out})
		out.CloseWithError(err)
		sent <- err
	}()
	err := r.receiver().Receive(ctx, v, x, in)
	in.CloseWithError(errors.Join(err, io.ErrClosedPipe))
	return errors.Join(err, <-sent)
}

func (r *fixture) Prune(ctx context.Context, id model.VMID, keep snapsync.Retention) error {
	return r.receiver().Prune(ctx, id, keep)
}

func (r *fixture) newCycle() snapsync.Cycle {
	r.log, r.sent, r.now = nil, 0, r.now.Add(time.Minute)
	return snapsync.Cycle{
		Digests: r.receiver().Digests,
		Job:     r.job, Guest: 100, Volumes: r.volumes(), Local: r, Remote: r, Rate: r.rate,
		Now:  func() time.Time { return r.now },
		Logf: func(f string, a ...any) { r.log = append(r.log, fmt.Sprintf(f, a...)) },
	}
}

func (r *fixture) cycle() error {
	_, err := r.newCycle().Run(r.t.Context())
	for _, v := range r.volumes() {
		err = errors.Join(err, r.diskOf(v).Release(r.t.Context()))
	}
	return err
}

// mustSync runs a cycle that must succeed, and reports whether it was a full sync.
func (r *fixture) mustSync() (full bool) {
	r.t.Helper()
	if err := r.cycle(); err != nil {
		r.t.Fatalf("%v\n%s", err, strings.Join(r.log, "\n"))
	}
	output := strings.Join(r.log, "\n")
	if strings.Contains(output, "WARN") {
		r.t.Error(output)
	}
	return strings.Contains(output, ": full sync")
}

// promotedImage returns the image from which the guest would start on the target.
func (r *fixture) promotedImage() string {
	r.t.Helper()
	if _, err := r.receiver().Adopt(r.t.Context(), r.job, []string{r.volume}); err != nil {
		r.t.Fatal(err)
	}
	image, err := r.remote.Attach(r.t.Context(), r.volume)
	if err != nil {
		r.t.Fatal(err)
	}
	return image.Path
}

func (r *fixture) wantPattern(image string, value, place int) {
	r.t.Helper()
	format := strings.TrimPrefix(filepath.Ext(image), ".")
	out, err := exec.CommandContext(r.t.Context(), "qemu-io", "-f", format,
		"-c", fmt.Sprintf("read -P %d %dM 64k", value, place), image).CombinedOutput()
	if err != nil || bytes.Contains(out, []byte("failed")) {
		r.t.Errorf("%d at %d MiB: %s %v", value, place, out, err)
	}
}

func TestIncrementalSyncSendsOnlyChangesAndMatchesTheDisk(t *testing.T) {
	for _, format := range []storage.Format{storage.QCOW2, storage.Raw} {
		t.Run(string(format), func(t *testing.T) {
			r := newFixture(t, format, 1<<30)
			r.io("write -P 1 0 16M")
			if !r.mustSync() {
				t.Error("the first cycle was not a full sync")
			}
			for i := range 3 {
				r.io(fmt.Sprintf("write -P %d %dM 1M", i+2, 100*i))
				r.io("write -z -u 32M 1M")
				began := time.Now()
				if r.mustSync() {
					t.Errorf("cycle %d was a full sync", i)
				}
				t.Logf("cycle of 1 MiB: %v, %d bytes", time.Since(began).Round(time.Millisecond), r.sent)
				if r.sent > 1<<20+1<<12 {
					t.Errorf("%d bytes were sent for 1 MiB", r.sent)
				}
			}
			if err := r.guest.Execute(t.Context(), "quit", nil, nil); err != nil {
				t.Fatal(err)
			}
			_ = r.guest.cmd.Wait()
			image, err := r.local.Attach(t.Context(), r.volume)
			if err != nil {
				t.Fatal(err)
			}
			if out, err := exec.CommandContext(t.Context(), "qemu-img", "compare", image.Path,
				r.promotedImage()).CombinedOutput(); err != nil {
				t.Errorf("%s %v", out, err)
			}
		})
	}
}

func TestCycleKeepsToItsRateLimit(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.rate = 8e6
	for i, size := range []int{8, 4} { // MiB of a full and of an incremental sync
		r.io(fmt.Sprintf("write -P %d 0 %dM", i+1, size))
		began := time.Now()
		if full := r.mustSync(); full != (i == 0) {
			t.Errorf("cycle %d was a full sync: %v", i, full)
		}
		took, must := time.Since(began), time.Duration(float64(r.sent)/8e6*float64(time.Second))
		if r.sent < size<<20 || took < must-100*time.Millisecond {
			t.Errorf("%d bytes took %v, want %v at 8 MB/s", r.sent, took, must)
		}
	}
}

// An operation on the guest waits for the end of the cycle, so a slow cycle must be interruptible.
func TestSlowCycleCanBeCancelled(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.io("write -P 1 0 32M")
	r.rate = 1 // byte per second: a cycle that ignores the cancellation hangs
	ctx, end := context.WithCancel(t.Context())
	time.AfterFunc(500*time.Millisecond, end)
	if _, err := r.newCycle().Run(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("the cycle ended with %v", err)
	}
	r.rate = 0
	if err := r.disk().Release(t.Context()); err != nil || !r.mustSync() {
		t.Errorf("the next cycle was not a full sync, or the last view was not released: %v", err)
	}
}

func TestEachTargetHasItsOwnBitmap(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	targets := map[string]*dir.Driver{"100-0": r.remote, "100-1": newStorage(t)}
	copied := func(job string, full bool) {
		t.Helper()
		r.job, r.remote = job, targets[job]
		if r.mustSync() != full {
			t.Errorf("job %s ran a full sync: %v", job, !full)
		}
	}
	r.io("write -P 1 0 8M")
	copied("100-0", true)
	r.io("write -P 2 0 1M")
	copied("100-1", true)
	r.io("write -P 3 1M 1M")
	copied("100-0", false)
	r.io("write -P 4 2M 1M")
	copied("100-1", false)

	// Removing the first job does not affect the other.
	r.job, r.remote = "100-0", targets["100-0"]
	if err := errors.Join(r.newCycle().DeleteSnapshots(t.Context()),
		r.Prune(t.Context(), 100, snapsync.Retention{Job: r.job})); err != nil {
		t.Fatal(err)
	}
	if marks, err := r.disk().Marks(t.Context()); err != nil || len(marks) != 1 ||
		!strings.HasPrefix(marks[0].Snapshot, snapsync.Prefix("100-1")) {
		t.Errorf("QEMU tracks changes since %v: %v", marks, err)
	}
	r.io("write -P 5 3M 1M")
	copied("100-1", false)
	image := r.promotedImage()
	for place, value := range []int{2, 3, 4, 5, 1} {
		r.wantPattern(image, value, place)
	}
}

func TestFullTargetKeepsItsReplica(t *testing.T) {
	r, at := newFixture(t, storage.QCOW2, 64<<20), t.TempDir()
	if err := syscall.Mount("tmpfs", at, "tmpfs", 0, "size=16m"); err != nil {
		t.Skipf("needs a tmpfs: %v", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(at, syscall.MNT_DETACH) })
	var err error
	if r.remote, err = dir.New(dir.Config{Name: "local", Path: at}); err != nil {
		t.Fatal(err)
	}
	r.io("write -P 1 0 10M")
	r.mustSync()
	r.io("write -P 2 0 30M")
	free := func() int64 {
		c, err := r.remote.Capacity(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return c.Available
	}
	before := free()
	for range 2 {
		if err := r.cycle(); !errors.Is(err, storage.ErrNoSpace) {
			t.Fatalf("30 MiB in addition to 10, with space for 16: %v", err)
		}
		if free() != before {
			t.Errorf("free space went from %d to %d bytes after a failure", before, free())
		}
		r.wantPattern(filepath.Join(at, "images/100/vm-100-disk-0.qcow2"), 1, 0)
	}
	if err := syscall.Mount("", at, "", syscall.MS_REMOUNT, "size=128m"); err != nil {
		t.Fatal(err)
	}
	if r.mustSync() {
		t.Error("got a full sync")
	}
	r.wantPattern(r.promotedImage(), 2, 29)
}

func TestInterruptedSyncKeepsTheLastCompleteReplica(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 256<<20)
	r.io("write -P 1 0 8M")
	r.mustSync()
	r.io("write -P 2 0 4M")
	for range 2 {
		r.failAfter = 2 << 20
		if err := r.cycle(); !errors.Is(err, errLinkDown) {
			t.Fatalf("a failed link: %v", err)
		}
	}
	r.failAfter = 0
	r.io("write -P 3 4M 1M")
	if r.mustSync() {
		t.Error("a failed link caused a full sync")
	}
	r.io("write -P 4 0 8M")
	r.failAfter = 2 << 20
	if err := r.cycle(); !errors.Is(err, errLinkDown) {
		t.Fatalf("a failed link: %v", err)
	}
	image := r.promotedImage()
	r.wantPattern(image, 2, 0)
	r.wantPattern(image, 3, 4)
	r.wantPattern(image, 1, 6)
}

func TestWritesDuringASyncAreInTheNextSync(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 256<<20)
	r.io("write -P 1 0 8M")
	r.mustSync()
	r.io("write -P 2 0 4M")
	d := r.disk()
	before, err := d.Marks(t.Context())
	if err != nil || len(before) != 1 {
		t.Fatalf("%v %v", before, err)
	}
	if err := d.Snapshot(t.Context(), r.volume, "rep_100-0_1"); err != nil {
		t.Fatal(err)
	}
	r.io("write -P 3 0 64k")
	r.io("write -P 3 7M 64k")
	take := func(from, to string) {
		t.Helper()
		err := r.Receive(t.Context(), 100, r.volume, snapsync.Transfer{}, func(w io.Writer) error {
			return d.Send(t.Context(), from, to, w)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	take(before[0].Snapshot, "rep_100-0_1")
	if err := d.Snapshot(t.Context(), r.volume, "rep_100-0_2"); err != nil {
		t.Fatal(err)
	}
	take("rep_100-0_1", "rep_100-0_2")
	if err := d.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The target has three snapshots by now, and can be rolled back to each.
	if err := r.remote.Demote(t.Context(), r.volume, "rep_100-0_1"); err != nil {
		t.Fatal(err)
	}
	image := r.promotedImage()
	r.wantPattern(image, 2, 0)
	r.wantPattern(image, 1, 7)
}

func TestReplicationContinuesAfterResizeOrSnapshot(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.io("write -P 1 0 8M")
	r.mustSync()
	for command, args := range map[string]any{
		"block_resize":                    map[string]any{"node-name": "drive-virtio0", "size": 96 << 20},
		"blockdev-snapshot-internal-sync": map[string]any{"device": "drive-virtio0", "name": "mine"},
	} {
		if err := r.guest.Execute(t.Context(), command, args, nil); err != nil {
			t.Fatal(err)
		}
	}
	r.io("write -P 2 80M 1M")
	if r.mustSync() {
		t.Error("got a full sync")
	}
	image := r.promotedImage()
	r.wantPattern(image, 2, 80)
	r.wantPattern(image, 0, 90)
	r.wantPattern(image, 1, 4)
}

func TestSnapshotAndSendWorkOnEveryDiskController(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 16<<20)
	for _, device := range []string{"scsi0", "sata0"} {
		d := r.disk()
		d.Device, d.Object, d.Node = device, "/machine/peripheral/"+device, "drive-"+device
		var sent bytes.Buffer
		err := d.Snapshot(t.Context(), r.volume, "rep_100-0_1")
		if err == nil {
			err = d.Send(t.Context(), "", "rep_100-0_1", &sent)
		}
		if err := errors.Join(err, d.Release(t.Context())); err != nil || sent.Len() == 0 {
			t.Errorf("%s: %v", device, err)
		}
	}
}

func TestImageOfAFailedNodeIsSetAsideUnchanged(t *testing.T) {
	for _, format := range []storage.Format{storage.QCOW2, storage.Raw} {
		r := newFixture(t, format, 16<<20)
		r.io("write -f -P 1 0 1M")
		r.guest.kill()
		k := snapsync.Receiver{Storages: func() (map[string]snapsync.Storage, error) {
			return map[string]snapsync.Storage{"local": r.local}, nil
		}}
		for range 2 { // the agent may exit before it has recorded the result
			kept, err := k.SetAside(t.Context(),
				model.Failover{At: 7, Snapshot: "rep_100-0_1", Volumes: []string{r.volume}}, false, t.Logf)
			if err != nil || len(kept) != 1 || kept[0].Bytes != -1 {
				t.Fatalf("%+v, %v", kept, err)
			}
			image, err := r.local.Attach(t.Context(), kept[0].Volume)
			if err != nil {
				t.Fatal(err)
			}
			r.wantPattern(image.Path, 1, 0)
		}
		if _, err := r.local.Lookup(t.Context(), r.volume); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("the old volume name: %v", err)
		}
	}
}

func TestSyncAfterACrashIsFull(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.io("write -P 1 0 8M")
	r.mustSync()
	r.guest.kill()
	r.boot()
	r.io("write -P 2 0 1M")
	if !r.mustSync() {
		t.Error("no full sync after QEMU was restarted")
	}
	image := r.promotedImage()
	r.wantPattern(image, 2, 0)
	r.wantPattern(image, 1, 4)
}

// fullScratchQEMU is a QEMU whose scratch image has no space for what the guest overwrites.
type fullScratchQEMU struct{ *machine }

func (m fullScratchQEMU) Plug(ctx context.Context, command string, args any) error {
	node := args.(map[string]any)
	node["file"] = map[string]any{
		"driver": "blkdebug", "image": node["file"],
		"inject-error": []any{map[string]any{"event": "write_aio", "errno": int(syscall.ENOSPC)}},
	}
	return m.machine.Plug(ctx, command, node)
}

func TestGuestKeepsWritingWhenTheScratchImageIsFull(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.io("write -P 1 0 8M")
	d := r.disk()
	d.QEMU = fullScratchQEMU{r.guest}
	if err := d.Snapshot(t.Context(), r.volume, "rep_100-0_1"); err != nil {
		t.Fatal(err)
	}
	r.io("write -P 2 0 1M")
	if err := d.Send(t.Context(), "", "rep_100-0_1", io.Discard); err == nil {
		t.Error("data that was overwritten and not preserved was sent")
	}
	if !r.mustSync() {
		t.Error("want a full sync")
	}
	r.wantPattern(r.promotedImage(), 2, 0)
}
