//go:build lab

package labtest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
)

// TestBadInputIsRefusedAndChangesNothing runs each command with input that it must reject.
func TestBadInputIsRefusedAndChangesNothing(t *testing.T) {
	r := open(t)
	r.Guest(101).On("n1")
	r.prepareInput()
	before := r.snapshot()
	for _, c := range badInput() {
		a := r.Refused("n1", c.line, c.want...)
		t.Logf("%s: %s", c.line, strings.TrimSpace(a.err))
		if now := r.snapshot(); now != before {
			t.Fatalf("sauh %s changed something. Before:\n%s\nafter:\n%s", c.line, before, now)
		}
	}
	r.refusesLineBreaks()
	r.createsAGuestThatDoesNotStart()
}

// prepareInput creates the fixtures: the idle guest 118, guest 117 whose image another process holds, and the full
// storage "small".
func (r *testLab) prepareInput() {
	t := r.t
	t.Helper()
	r.Must("n1", "vm create 118 --name idle --memory 64 --virtio0 nas:0.01,format=raw")

	r.Must("n1", "vm create 117 --name held --memory 64 --virtio0 nas:0.01,format=qcow2")
	r.hold("n2", "/srv/nas/images/117/vm-117-disk-0.qcow2")

	r.Shell("n1", "mkdir -p /srv/small && mount -t tmpfs -o size=4m tmpfs /srv/small")
	r.Must("n1", "storage add dir small --path /srv/small --preallocation falloc")
	r.Shell("n1", "head -c 16M /dev/urandom > /srv/nas/noise.raw")
}

// hold keeps an image open for writing on a node, as QEMU does, until the test ends. If another process, such as the
// agent, has a lock on the image at that time, the holder exits and is restarted.
func (r *testLab) hold(node, file string) {
	r.t.Helper()
	var cmd *exec.Cmd
	var reported bytes.Buffer
	done := make(chan error, 1)
	start := func() {
		reported.Reset()
		cmd = r.Exec(context.Background(), node, "qemu-io", "-f", "qcow2", "-c", "sleep 3600000", file)
		cmd.Stdout, cmd.Stderr = &reported, &reported
		if err := cmd.Start(); err != nil {
			r.t.Fatal(err)
		}
		go func(cmd *exec.Cmd) { done <- cmd.Wait() }(cmd)
	}
	start()
	r.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		<-done
	})
	image, err := os.Open(filepath.Join(r.NAS(), strings.TrimPrefix(file, "/srv/nas")))
	if err != nil {
		r.t.Fatal(err)
	}
	defer image.Close()
	r.Eventually(file+" is held", waitTimeout, func() error {
		select {
		case err := <-done:
			err = fmt.Errorf("qemu-io ended: %w: %s", cmp.Or(err, errors.New("exit status 0")), reported.String())
			start()
			return err
		default:
		}
		lock := unix.Flock_t{Type: unix.F_WRLCK, Start: writerLock, Len: 1}
		if err := unix.FcntlFlock(image.Fd(), unix.F_OFD_GETLK, &lock); err != nil {
			return err
		}
		if lock.Type == unix.F_UNLCK {
			return errors.New("it has no writer")
		}
		return nil
	})
}

// writerLock is the byte of an image that QEMU locks when it writes to it (block/file-posix.c).
const writerLock = 101

// snapshot describes everything that a command could have changed: guests, their configurations, HA resources, volumes,
// members, and the storages' files.
func (r *testLab) snapshot() string {
	r.t.Helper()
	var b strings.Builder
	c, ctx := r.API("n1"), r.ctx(waitTimeout)
	show := func(what string, v any, err error) {
		if err != nil {
			r.t.Fatalf("%s: %v", what, err)
		}
		fmt.Fprintf(&b, "%s: %+v\n", what, v)
	}
	guests, err := c.Guests(ctx)
	for i := range guests {
		guests[i].Uptime, guests[i].Use = 0, model.GuestUse{}
	}
	show("guests", guests, err)
	for _, g := range guests {
		cfg, err := c.GuestConfig(ctx, g.Node, g.VMID, false)
		show("configuration", cfg, err)
	}
	resources, err := c.HAResources(ctx)
	show("protected", resources, err)
	for _, name := range []string{"nas", "small"} {
		volumes, err := c.Content(ctx, "n1", name)
		for i := range volumes {
			volumes[i].Used = 0 // a guest writes
		}
		show("content of "+name, volumes, err)
	}
	b.WriteString(r.members("n1"))
	for _, dir := range []string{
		filepath.Join(r.NAS(), "images"), fmt.Sprintf("/proc/%d/root/srv/small", r.initOf("n1")),
	} {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			b.WriteString(path + "\n")
			return err
		})
		if err != nil {
			r.t.Fatal(err)
		}
	}
	return b.String()
}

// badInput returns command lines and their expected errors.
func badInput() []struct {
	line string
	want []string
} {
	type row = struct {
		line string
		want []string
	}
	refusal := func(line string, want ...string) row { return row{line, want} }
	const none = "does not exist"
	return []row{
		refusal("vm create 101 --memory 64", "101", "already exists", "n1"),
		refusal("vm create 99 --memory 64", "vmid", "99", "100"),
		refusal("vm create web --memory 64", "web"),
		refusal("vm create 150 --node n9", "no such cluster node 'n9'"),
		refusal("vm create 150 --memory lots", "memory"),
		refusal("vm create 150 --virtio0 nosuch:1", "virtio0", "nosuch", none),
		refusal("vm create 150 --virtio0 nas:0", "virtio0", "size"),
		refusal("vm create 150 --virtio0 nas:1,format=vmdk", "vmdk"),
		refusal("vm create 150 --virtio0 nas:0,import-from=/srv/nas/none.raw", "virtio0", "/srv/nas/none.raw"),
		refusal("vm create 150 --virtio0 nas:150/vm-150-disk-7.raw", "virtio0", none),
		refusal("vm create 150 --virtio0 small:0,import-from=/srv/nas/noise.raw", "virtio0", "space", "small"),
		refusal("vm create 150 --virtio0 small:1", "virtio0", "space", "small"),
		refusal("vm create 150 --set nonsense=1", "nonsense"),
		refusal("vm create 150 --net0 virtio,bridge=", "net0"),
		refusal("vm start 199", "199", none),
		refusal("vm start 101", "101", "already running"),
		refusal("vm start 117", "117", "in use by another process"),
		refusal("vm stop 199", "199", none),
		refusal("vm shutdown 199", "199", none),
		refusal("vm shutdown 118", "118", "not running"),
		refusal("vm status 199", "199", none),
		refusal("vm config 199", "199", none),
		refusal("vm console 199", "199", none),
		refusal("vm console 118", "118"),
		refusal("vm destroy 199", "199", none),
		refusal("vm destroy 101", "101", "running"),
		refusal("vm set 199 --memory 64", "199", none),
		refusal("vm set 101", "nothing to change"),
		refusal("vm set 118 --memory many", "memory"),
		refusal("vm set 118 --set bogus=1", "bogus"),
		refusal("vm set 118 --delete bogus", "bogus"),
		refusal("vm set 118 --memory 128 --digest 0123456789012345678901234567890123456789",
			"no longer matches digest"),
		refusal("vm migrate 199 --to n2", "199", none),
		refusal("ha add vm:199", "199", none),
		refusal("ha add 101x", "101x"),
		refusal("ha add vm:101 --state happy", "happy", "started"),
		refusal("ha set vm:101 --state stopped", "101"),
		refusal("ha remove vm:101", "101"),
		refusal("storage add dir nas --path /srv/nas", "nas", "already defined"),
		refusal("storage add dir none --path /proc/none", "/proc/none"),
		refusal("storage add dir none --path srv", "path"),
		refusal("storage add dir No_Name! --path /srv/nas", "No_Name!"),
		refusal("storage remove none", "none", none),
		refusal("storage remove nas", "nas", "guest"),
		refusal("storage content none", "none", none),
		refusal("storage list --node n9", "no such cluster node 'n9'"),
		refusal("storage alloc small 150 64M", "small", "space"),
		refusal("storage alloc nas 150 big", "big"),
		refusal("storage free nas:199/vm-199-disk-0.raw", "vm-199-disk-0.raw", none),
		refusal("storage free nas:101/vm-101-disk-0.raw", "virtio0", "guest 101"),
		refusal("storage free nas:../../etc/passwd", "etc/passwd"),
		refusal("node status n9", "no such cluster node 'n9'"),
		refusal("task status UPID:n1:00000001:00000001:00000001:qmstart:101:root@pam:", "no such task"),
		refusal("task status nonsense", "nonsense"),
		refusal("cluster remove n9", "n9", none),
		refusal("cluster join nonsense", "already a member"),
		refusal("cluster create again", "already a member"),
		refusal("cluster key --valid 0s", "valid"),
	}
}

func (r *testLab) createsAGuestThatDoesNotStart() {
	r.Refused("n1", "vm create 150 --net0 virtio,bridge=vmbr77 --start", "was created", "failed to start",
		"bridge 'vmbr77' does not exist on node n1")
	r.Guest(150).MustBe("stopped", "n1", waitTimeout)
}

// refusesLineBreaks checks that a value cannot inject a line into a configuration.
func (r *testLab) refusesLineBreaks() {
	t := r.t
	for key, value := range map[string]string{
		"name": "a\nlock: migrate", "tags": "a\r\nprotection: 1", "net0": "virtio,bridge=vmbr0\nonboot: 1",
	} {
		err := r.API("n1").SetGuestConfig(r.ctx(waitTimeout), "n1", 118, map[string]string{key: value}, nil, "")
		if err == nil || !strings.Contains(err.Error(), key) {
			t.Errorf("%s with a line break: %v", key, err)
		}
	}
	for _, word := range []string{"lock", "protection", "onboot"} {
		if out := r.Must("n1", "vm config 118").out; strings.Contains(out, word) {
			t.Errorf("the configuration has %s:\n%s", word, out)
		}
	}
}
