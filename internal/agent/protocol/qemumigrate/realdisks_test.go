package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
)

func (q *realQEMU) PutDiskKeys(_ context.Context, text string) (string, error) {
	dir := q.keys + ".disks"
	return dir, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "keys.psk"), []byte(text), 0o600))
}

func (q *realQEMU) Listen(ctx context.Context, host, name string) (string, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return "", err
	}
	defer l.Close()
	f, err := l.(*net.TCPListener).File()
	if err != nil {
		return "", err
	}
	defer f.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	return port, q.conn.ExecuteWith(ctx, f, "getfd", map[string]string{"fdname": name}, nil)
}

func (q *realQEMU) Execute(ctx context.Context, command string, args, out any) error {
	return q.conn.Execute(ctx, command, args, out)
}

func (q *realQEMU) GiveSocket(ctx context.Context, socket *os.File, name string) error {
	return q.conn.ExecuteWith(ctx, socket, "getfd", map[string]string{"fdname": name}, nil)
}

func (q *realQEMU) CopyChanges(ctx context.Context, c block.Changes) error {
	return block.Of(q).CopyChanges(ctx, c)
}

func (r *realFixture) imageOf(name string) string { return filepath.Join(r.dir, name+".qcow2") }

// write makes the guest on q write a byte value at an offset of its disk.
func write(t *testing.T, q *realQEMU, value, place int) {
	t.Helper()
	writeBytes(t, q, value, place, 64<<10)
}

func writeBytes(t *testing.T, q *realQEMU, value, place, length int) {
	t.Helper()
	var output string
	command := fmt.Sprintf(`qemu-io -d /machine/peripheral/virtio0/virtio-backend "write -P %d %dM %d"`,
		value, place, length)
	err := q.conn.Execute(t.Context(), "human-monitor-command", map[string]string{"command-line": command}, &output)
	if err != nil || output != "" {
		t.Errorf("write: %s %v", output, err)
	}
}

func (r *realFixture) wantPattern(node string, value, place int) {
	r.t.Helper()
	out, err := exec.CommandContext(r.t.Context(), "qemu-io", "-f", "qcow2",
		"-c", fmt.Sprintf("read -P %d %dM 64k", value, place), r.imageOf(node)).CombinedOutput()
	if err != nil || strings.Contains(string(out), "failed") {
		r.t.Errorf("%s at %d MiB: %s %v", node, place, out, err)
	}
}

// disks creates an image of that size for each node. The source's has data to copy.
func (r *realFixture) disks(t *testing.T, size string) {
	t.Helper()
	for _, node := range []string{nodeA, nodeB} {
		if out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2", r.imageOf(node),
			size).CombinedOutput(); err != nil {
			t.Fatalf("qemu-img: %v: %s", err, out)
		}
	}
	if out, err := exec.CommandContext(t.Context(), "qemu-io", "-f", "qcow2", "-c", "write -P 7 0 "+size,
		r.imageOf(nodeA)).CombinedOutput(); err != nil {
		t.Fatalf("qemu-io: %v: %s", err, out)
	}
}

func TestRealQEMUMigratesWithALocalDisk(t *testing.T) {
	for name, stream := range map[string]migrate.Stream{"encrypted": {Secure: true}, "unencrypted": {}} {
		t.Run(name, func(t *testing.T) {
			r := newRealFixture(t)
			r.ownImages = true
			for _, node := range []string{nodeA, nodeB} {
				if out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2",
					r.imageOf(node), "64M").CombinedOutput(); err != nil {
					t.Fatalf("qemu-img: %v: %s", err, out)
				}
			}
			a, d := r.pair(t)
			write(t, a, 1, 0)
			d.Config.Stream, d.Config.Disks = stream, true
			wrote := false
			d.Progress = func(p model.Progress, _ []model.MigrationRound) {
				if p.Phase == string(migrate.PhasePrecopy) && !wrote {
					wrote = true
					write(t, a, 2, 8)
				}
			}
			d.Config.Bandwidth = 1 << 20 // otherwise the copy completes before the first poll
			err := Source(t.Context(), d, Request{
				VMID: guest, Target: nodeB, Task: "UPID:1",
				Disks: []Disk{{Node: "drive-virtio0", Volume: "local:100/a.qcow2"}},
			})
			if err != nil {
				t.Fatalf("%v\n%s", err, r.log())
			}
			b := r.procs[nodeB]
			testutil.Eventually(t, "the target runs", func() bool { return status(t, b) == "running" })
			write(t, b, 3, 16)
			if err := b.Destroy(t.Context()); err != nil {
				t.Fatal(err)
			}
			if !wrote {
				t.Error("nothing was written while the memory was copied")
			}
			r.wantPattern(nodeB, 1, 0)
			r.wantPattern(nodeB, 2, 8)
			r.wantPattern(nodeB, 3, 16)
			r.wantPattern(nodeA, 2, 8)
			t.Log(r.log())
		})
	}
}

// An unresponsive target whose connections stay open must block neither a cancellation nor the guest, whose writes wait
// for it. That also holds if the guest resets its devices, which blocks QEMU on the mirror.
func TestRealQEMUKeepsRunningIfTheMirrorTargetHangs(t *testing.T) {
	testutil.Slow(t, "waits for migration timeouts of a real QEMU")
	for name, action := range map[string]func(ctx context.Context, guest monitor, cancel func()) error{
		"the user cancels": func(_ context.Context, _ monitor, cancel func()) error {
			cancel()
			return nil
		},
		"the guest resets its devices": func(ctx context.Context, guest monitor, _ func()) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			if err := guest.do(ctx, "system_reset", nil, nil); !errors.Is(err, context.DeadlineExceeded) {
				return fmt.Errorf("QEMU responds: %w", err)
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRealFixture(t)
			r.ownImages = true
			r.disks(t, "256M")
			a, d := r.pair(t)
			d.Config.Stream, d.Config.Disks, d.Config.Bandwidth = migrate.Stream{}, true, 32<<20
			d.Config.DiskBandwidth, d.Config.StallLimit = d.Config.Bandwidth, 10*time.Second
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			ended := make(chan error, 1)
			go func() {
				ended <- Source(ctx, d, Request{
					VMID: guest, Target: nodeB, Task: "UPID:1",
					Disks: []Disk{{Node: "drive-virtio0", Volume: "local:100/a.qcow2"}},
				})
			}()
			testutil.Eventually(t, "a disk is copied", func() bool {
				all, err := monitor{a.conn}.mirrors(t.Context())
				return err == nil && len(all) == 1 && all[0].Done > 0
			})
			b := r.procs[nodeB]
			if err := b.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
				t.Fatal(err)
			}
			defer func() { _ = b.cmd.Process.Signal(syscall.SIGCONT) }()
			wait.Sleep(t.Context(), 2*time.Second) // the connection is full by now
			if err := action(t.Context(), monitor{a.conn}, cancel); err != nil {
				t.Fatal(err)
			}
			select {
			case err := <-ended:
				if err == nil {
					t.Error("the guest migrated")
				}
				select {
				case <-b.gone:
					t.Error("the source waited until the target node had killed its process")
				default:
				}
			case <-time.After(time.Minute):
				t.Error("the source waits for the target")
				_ = b.cmd.Process.Signal(syscall.SIGCONT)
				<-ended
			}
			if s := status(t, a); s != "running" {
				t.Errorf("the guest is %s", s)
			}
			t.Log(r.log())
		})
	}
}

func TestRealQEMUSendsOnlyWhatTheTargetLacks(t *testing.T) {
	r := newRealFixture(t)
	r.ownImages = true
	for _, node := range []string{nodeA, nodeB} {
		if out, err := exec.CommandContext(t.Context(), "qemu-img", "create", "-q", "-f", "qcow2", r.imageOf(node),
			"64M").CombinedOutput(); err != nil {
			t.Fatalf("qemu-img: %v: %s", err, out)
		}
	}
	// The source has not written this block, so it must stay unchanged.
	if out, err := exec.CommandContext(t.Context(), "qemu-io", "-f", "qcow2", "-c", "write -P 9 40M 64k",
		r.imageOf(nodeB)).CombinedOutput(); err != nil {
		t.Fatalf("qemu-io: %v: %s", err, out)
	}
	a, d := r.pair(t)
	disks := []Disk{{Node: "drive-virtio0", Volume: "local:100/a.qcow2", Since: "rep_100-0_1"}}
	if err := TrackWrites(t.Context(), a, disks); err != nil {
		t.Fatal(err)
	}
	write(t, a, 1, 8)
	writeBytes(t, a, 4, 17, 20<<20)
	d.Config.Disks = true
	wrote := false
	d.Progress = func(p model.Progress, _ []model.MigrationRound) {
		if p.Phase == string(migrate.PhasePrecopy) && !wrote {
			wrote = true
			write(t, a, 2, 16)
		}
	}
	d.Config.Bandwidth = 1 << 20 // otherwise the copy completes before the first poll
	if err := Source(t.Context(), d, Request{VMID: guest, Target: nodeB, Task: "UPID:1", Disks: disks}); err != nil {
		t.Fatalf("%v\n%s", err, r.log())
	}
	b := r.procs[nodeB]
	testutil.Eventually(t, "the target runs", func() bool { return status(t, b) == "running" })
	if err := b.Destroy(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !wrote {
		t.Error("nothing was written while the memory was copied")
	}
	r.wantPattern(nodeB, 1, 8)
	r.wantPattern(nodeB, 2, 16)
	r.wantPattern(nodeB, 4, 36)
	r.wantPattern(nodeB, 9, 40)
}

func TestRealQEMUCatchesUpAfterAStallAndACancellation(t *testing.T) {
	testutil.Slow(t, "stops a real QEMU for 30 s")
	r := newRealFixture(t)
	r.ownImages = true
	r.disks(t, "64M")
	a, d := r.pair(t)
	d.Config.Disks, d.Config.DiskBandwidth = true, 16<<20
	disks := []Disk{{Node: "drive-virtio0", Volume: "local:100/a.qcow2", Since: "rep_100-0_1"}}
	migrateWith := func(task string, then func(cancel func())) error {
		testutil.Must(t, TrackWrites(t.Context(), a, disks))
		writeBytes(t, a, 4, 0, 32<<20)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stall := sync.OnceFunc(func() {
			target := r.procs[nodeB].cmd.Process
			testutil.Must(t, target.Signal(syscall.SIGSTOP))
			time.AfterFunc(30*time.Second, func() { _ = target.Signal(syscall.SIGCONT) })
			then(cancel)
		})
		ctx = storage.WithProgress(ctx, func(int64, int64) { stall() })
		return Source(ctx, d, Request{VMID: guest, Target: nodeB, Task: task, Disks: disks})
	}
	err := migrateWith("UPID:1", func(cancel func()) { time.AfterFunc(time.Second, cancel) })
	if !errors.Is(err, context.Canceled) || status(t, a) != "running" {
		t.Fatalf("%v\n%s", err, r.log())
	}
	<-r.procs[nodeB].gone
	testutil.Eventually(t, "the target is no longer busy", func() bool {
		busy, _ := d.Peer.Busy(t.Context(), BusyRequest{VMID: guest})
		return !busy
	})
	if err := migrateWith("UPID:2", func(func()) {}); err != nil {
		t.Fatalf("%v\n%s", err, r.log())
	}
	b := r.procs[nodeB]
	testutil.Eventually(t, "the target runs", func() bool { return status(t, b) == "running" })
	testutil.Must(t, b.Destroy(t.Context()))
	r.wantPattern(nodeB, 4, 31)
}
