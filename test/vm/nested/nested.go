// Package nested runs a guest inside a VM of test/vm, for tests whose storage needs kernel support that the host lacks.
//
// That VM is emulated, so even a small Linux guest would take ten minutes to boot in it. The guest is therefore a boot
// sector that writes records through the BIOS and acknowledges each once it is on disk. Its QEMU is started and
// confined as on a node, by [qemu.Start]. Start reading with [Start].
package nested

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// DiskSize is the size of the guest's disk in bytes. It holds more records than any test waits for.
const DiskSize = 64 << 20

const (
	// sector is the size of a record. Sector n holds record n, which repeats n as a little-endian word.
	sector = 512
	// timeout is how long the guest may take to boot or to make progress.
	timeout = 12 * time.Minute
)

// program is the boot sector, in 16-bit code that is loaded to 0x7c00.
func program() []byte {
	code := []byte{
		0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0, 0x8e, 0xd0, // ds = es = ss = 0
		0xbc, 0x00, 0x7c, 0xfc, // the stack is below the code
		0x66, 0xff, 0x06, 0x44, 0x7c, // next: increment the record number
		// at 0x8000, fill a sector with it
		0x66, 0xa1, 0x44, 0x7c, 0xbf, 0x00, 0x80, 0xb9, 0x80, 0x00, 0x66, 0xf3, 0xab,
		0xbe, 0x3c, 0x7c, 0xb8, 0x00, 0x43, 0xcd, 0x13, // BIOS write, as described by the packet below
		0x72, 0x11, // on error, stop
		// write the number to port 0xe9
		0x66, 0xa1, 0x44, 0x7c, 0xb9, 0x04, 0x00, 0xe6, 0xe9, 0x66, 0xc1, 0xe8, 0x08, 0xe2, 0xf8,
		0xeb, 0xd3, // next
		0xf4, 0xeb, 0xfd, // stop
		// the packet: one sector, from 0x8000, to the sector of the record's number
		0x10, 0, 1, 0, 0x00, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
	}
	boot := make([]byte, sector)
	copy(boot, code)
	boot[510], boot[511] = 0x55, 0xaa
	return boot
}

// Image creates a file with the guest's disk.
func Image(t *testing.T) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "guest.raw")
	err := os.WriteFile(path, program(), 0o600)
	if err == nil {
		err = os.Truncate(path, DiskSize)
	}
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// Guest is a running guest.
type Guest struct {
	*qemu.Process
	ackFile string // the file of acknowledged record numbers, four bytes each
}

// Start runs the guest from a disk with the content of Image, until Stop or the end of the test.
func Start(t *testing.T, disk string) *Guest {
	t.Helper()
	g, err := TryStart(t, disk)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

// TryStart is like Start, but returns an error if the guest cannot start.
func TryStart(t *testing.T, disk string) (*Guest, error) {
	t.Helper()
	const id = model.VMID(100)
	run, err := os.MkdirTemp("", "guest") // t.TempDir is too long for a socket's path
	if err != nil {
		return nil, err
	}
	root, err := sys.Cgroup2Root()
	if err != nil {
		return nil, err
	}
	group := sys.Cgroup(filepath.Join(root, filepath.Base(run)))
	// Preload QEMU from the host, which can take longer than the start timeout.
	if err := errors.Join(group.Create(), exec.CommandContext(t.Context(), qemu.Binary, "-version").Run()); err != nil {
		return nil, err
	}
	g := &Guest{ackFile: filepath.Join(run, "told")}
	g.Process, err = qemu.Start(t.Context(), qemu.Spec{
		VMID: id, User: id.User(), Name: "probe", RunDir: run, Accel: qemu.TCG, Machine: "pc", CPU: "qemu64",
		Sockets: 1, Cores: 1, MemoryMiB: 64,
		Disks: []qemu.Disk{
			{
				ID: "virtio0", Path: disk, Format: storage.Raw, Direct: qemu.ProbeDirect(disk), WError: "stop",
				RError: "stop", BootIndex: 100,
			},
		},
		Extra: []string{
			"-chardev", "null,id=told,logfile=" + g.ackFile, "-device", "isa-debugcon,iobase=0xe9,chardev=told",
		},
	}, string(group))
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { g.Stop(t) })
	return g, nil
}

// Stop kills the guest's QEMU. It is idempotent.
func (g *Guest) Stop(t *testing.T) {
	t.Helper()
	if !g.Running() {
		return
	}
	if err := g.Kill(context.WithoutCancel(t.Context())); err != nil {
		t.Error(err)
	}
}

// Acknowledged returns how many records the guest has acknowledged since it started.
func (g *Guest) Acknowledged() int {
	info, err := os.Stat(g.ackFile)
	if err != nil {
		return 0
	}
	return int(info.Size() / 4)
}

// More waits for n more acknowledged records and returns how long that took.
func (g *Guest) More(t *testing.T, n int) time.Duration {
	t.Helper()
	begin, want := time.Now(), g.Acknowledged()+n
	for g.Acknowledged() < want {
		if time.Since(begin) > timeout {
			t.Fatalf("%d records were acknowledged, %d wanted", g.Acknowledged(), want)
		}
		<-time.After(10 * time.Millisecond)
	}
	return time.Since(begin)
}

// MustHave checks that a disk has the first n records.
func MustHave(t *testing.T, disk string, n int) {
	t.Helper()
	f, err := os.Open(disk)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	lost, got := 0, make([]byte, sector)
	for i := 1; i <= n; i++ {
		want := bytes.Repeat(binary.LittleEndian.AppendUint32(nil, uint32(i)), sector/4)
		if _, err := f.ReadAt(got, int64(i)*sector); err != nil || !bytes.Equal(got, want) {
			lost++
		}
	}
	t.Logf("%d records were acknowledged, %d are lost or wrong", n, lost)
	if lost > 0 || n == 0 {
		t.Error("the disk is not intact")
	}
}
