package qemu

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

var debian12, debian13 = qemubug.Parse("10.0.2"), qemubug.Parse("10.0.13")

const linkedVolume = "nas:9/base-9-disk-0.raw/100/vm-100-disk-0.qcow2"

func tool(t *testing.T, name string, args ...string) error {
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return nil
}

// qcow2Disk creates a disk with discard=on. A linked one has a sparse base with data in the first 4 KiB.
func qcow2Disk(t *testing.T, dir string, linked bool) Disk {
	t.Helper()
	d := extraDisk("virtio1", filepath.Join(dir, "disk.qcow2"))
	d.Format, d.Discard, d.DetectZeroes, d.QEMU = storage.QCOW2, true, "unmap", debian13
	args := []string{"create", "-f", "qcow2"}
	if linked {
		base := filepath.Join(dir, "base.raw")
		testutil.Must(t, os.WriteFile(base, slices.Repeat([]byte{9}, 4096), 0o644))
		testutil.Must(t, os.Truncate(base, 1<<20))
		d.Volume, args = linkedVolume, append(args, "-F", "raw", "-b", base)
	}
	testutil.Must(t, tool(t, "qemu-img", append(args, d.Path, "1M")...))
	return d
}

// qemuIO runs commands on the disk's block nodes, with blkdebug between them, and then checks the image.
func qemuIO(t *testing.T, d Disk, commands ...string) error {
	parts := nodes(d)
	top := parts[1].Argument
	top.set("file", Argument{{"driver", "blkdebug"}, {"image", parts[0].Argument}})
	var args []string
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	if err := tool(t, "qemu-io", append(args, "json:"+asJSON(top))...); err != nil {
		return err
	}
	return tool(t, "qemu-img", "check", d.Path)
}

func TestQCOW2SurvivesARequestDuringAnAllocatingWrite(t *testing.T) {
	testutil.NeedQEMU(t)
	for name, c := range map[string]struct {
		request string
		linked  bool
	}{
		"zero write":               {request: "aio_write -z -u 0 64k"},
		"zero write beside it":     {request: "aio_write -z -u 0 4k"},
		"detected zeroes":          {request: "aio_write -P 0 0 4k"},
		"zeroes on a linked clone": {request: "aio_write -P 0 0 4k", linked: true},
	} {
		t.Run(name, func(t *testing.T) {
			var commands []string
			if !c.linked { // a zero cluster that keeps its allocation
				commands = []string{"write 0 64k", "write -z 0 64k"}
			}
			commands = append(commands, "break write_aio A", "aio_write -P 7 8k 4k", "wait_break A", c.request,
				"resume A", "aio_flush", "write -P 8 128k 64k", "read -P 0 0 4k", "read -P 8 128k 64k")
			if strings.HasSuffix(c.request, " 4k") { // the two requests do not overlap
				commands = append(commands, "read -P 7 8k 4k")
			}
			testutil.Must(t, qemuIO(t, qcow2Disk(t, t.TempDir(), c.linked), commands...))
		})
	}
}

// This fails with the option discard-no-unref.
func TestDiscardsLeaveQCOW2SnapshotsIntact(t *testing.T) {
	testutil.NeedQEMU(t)
	d := qcow2Disk(t, t.TempDir(), false)
	testutil.Must(t, qemuIO(t, d, "write -P 7 0 128k"))
	testutil.Must(t, tool(t, "qemu-img", "snapshot", "-c", "before", d.Path))
	testutil.Must(t, qemuIO(t, d, "discard 0 64k", "write -z -u 64k 64k", "read -P 0 64k 64k"))
	testutil.Must(t, tool(t, "qemu-img", "snapshot", "-a", "before", d.Path))
	testutil.Must(t, qemuIO(t, d, "read -P 7 0 128k"))
}

func TestWorkaroundsFollowTheVersionAndChangeNothingElse(t *testing.T) {
	config := func(scsi, virtio string) Spec {
		return testutil.Value(fromText(t, "scsihw: virtio-scsi-single\nscsi0: nas:100/a.qcow2"+scsi+
			"\nvirtio0: nas:100/b.raw,discard=on"+virtio+"\n"))(t)
	}
	asked := config(",discard=on,iothread=1,aio=native", ",iothread=1,aio=io_uring")
	old := asked.ForQEMU(debian12)
	plain := config(",detect_zeroes=0,aio=threads", ",aio=threads").ForQEMU(debian13)
	if diff := cmp.Diff(Argv(plain), Argv(old)); diff != "" {
		t.Errorf("arguments (-want +got):\n%s", diff)
	}
	for _, d := range asked.Disks {
		if method := old.ChangeMethod(old.WithDisk(d), d.ID); method != NoChange {
			t.Errorf("the unchanged %s counts as changed: %v", d.ID, method)
		}
	}
	raw, _ := old.Disk("virtio0")
	moved := raw.WithImage("nas:100/c.qcow2", "/c.qcow2", storage.QCOW2, storage.Features{})
	if target := argv(nodes(moved)); mentions(target, "unmap") {
		t.Errorf("a move's target passes discards on: %s", target)
	}

	var migrated Spec
	testutil.Must(t, json.Unmarshal(testutil.Value(json.Marshal(old))(t), &migrated))
	migrated = migrated.ForQEMU(debian13)
	args := Argv(migrated)
	if !mentions(args, "native") || !mentions(args, "io_uring") || mentions(args, `"ignore"`) {
		t.Errorf("want the AIO modes and discards on a fixed QEMU: %s", args)
	}
	if overrides := migrated.Overrides(); mentions(args, "iothread") || len(overrides) != 2 {
		t.Errorf("want only the I/O threads overridden, got %q: %s", overrides, args)
	}
}

func TestOnlyTheFirstIOLimitPausesAGuestWithAnIOThread(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100) // without a version, so that it keeps its I/O thread
	s.Paused, s.Disks[0].IOThread = false, true
	p := b.start(t, s)
	events := testutil.Value(p.QMP(t.Context()))(t).Subscribe(t.Context())
	d := s.Disks[0]
	for range 2 {
		d.Limits.IOPS.PerSecond += 100
		testutil.Must(t, p.Change(t.Context(), s.WithDisk(d), d.ID))
	}
	testutil.Must(t, p.Powerdown(t.Context())) // marks the end of the events
	var got []string
	for ev := range events {
		if got = append(got, ev.Name); ev.Name == "POWERDOWN" {
			break
		}
	}
	if diff := cmp.Diff([]string{"STOP", "RESUME", "POWERDOWN"}, got); diff != "" {
		t.Errorf("events (-want +got):\n%s", diff)
	}

	// An agent (Sauh's per-node service) is killed during the pause.
	testutil.Must(t, p.recordLimitPaused(true))
	testutil.Must(t, p.Execute(t.Context(), "stop", nil, nil))
	p.Close()
	p = b.adopt(t, 100)
	if testutil.Value(p.MatchesSpec(t.Context()))(t) {
		t.Error("the next agent sees nothing to recover")
	}
	testutil.Must(t, p.Reconcile(t.Context()))
	if !testutil.Value(p.Status(t.Context()))(t).Running {
		t.Error("the guest stays paused")
	}
}

func TestNoProcessStartsOnAnUnsupportedQEMU(t *testing.T) {
	bin := t.TempDir()
	for _, program := range []string{Binary, StorageDaemon} {
		testutil.Must(t, os.WriteFile(filepath.Join(bin, program), []byte("#!/bin/sh\necho version 10.0.2\n"), 0o755))
	}
	t.Setenv("PATH", bin)
	const want = "QEMU 10.0.2 can corrupt disks, so no guest starts on it: upgrade the node to Debian 13"
	_, err := Start(t.Context(), Spec{RunDir: t.TempDir()}, t.TempDir())
	testutil.WantErrorWith(t, err, model.ErrUnavailable, want)
	_, err = ServeImages(t.Context(), nil, filepath.Join(bin, "socket"))
	testutil.WantErrorWith(t, err, model.ErrUnavailable, want)
}
