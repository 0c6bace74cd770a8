//go:build lab

package labtest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// Kill kills the guest's QEMU.
func (g *guest) Kill() time.Time {
	g.r.t.Helper()
	p, since := g.QEMU(), time.Now() // the agent may log the exit before Kill returns
	if err := syscall.Kill(p.pid, syscall.SIGKILL); err != nil {
		g.r.t.Fatal(err)
	}
	g.r.t.Logf("%s: QEMU of guest %d on %s killed", clock(), g.id, p.node)
	return since
}

func TestGuestsSurviveAgentRestartAndAreAdopted(t *testing.T) {
	r := open(t)
	unmanaged, managed := r.Guest(101).On("n2"), r.Guest(100).On("n2").WithHA()
	before := map[*guest]process{unmanaged: unmanaged.QEMU(), managed: managed.QEMU()}
	e, l := unmanaged.Echo(), managed.StartWriteVerifier()
	since := r.Signal("n2", agentUnit, syscall.SIGKILL)
	restarted := r.Logged("n2", initUnit, since, "sauh-agent started")
	for g := range before {
		adopted := r.Logged("n2", agentUnit, since, "reattached to running guest", "vmid="+g.id.String())
		r.Record("guest adopted", adopted.Sub(restarted))
		g.MustBe("running", "n2", waitTimeout)
	}
	r.AwaitHealthy()
	for g, p := range before {
		if now := g.QEMU(); now.pid != p.pid || !now.frozenAt.IsZero() {
			t.Errorf("the process of guest %d changed from %v to %v", g.id, &p, &now)
		}
	}
	r.Record("guest stall", longestGap(e, since))
	l.MustBeIntact()
}

func TestQEMUExitIsDetected(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	since := g.Kill()
	r.Eventually("guest 101 is listed as stopped", waitTimeout, func() error {
		row, err := g.FindAt("n1")
		if err == nil && row.Status != "stopped" {
			err = fmt.Errorf("it is %s", row.Status)
		}
		return err
	})
	r.Record("QEMU exit noticed", time.Since(since))
	r.sampler.catchUp()
	if ps := r.sampler.alive(g.id); len(ps) != 0 {
		t.Errorf("processes after the kill: %v", ps)
	}
	r.Refused("n3", "vm shutdown 101", "101 not running")

	r.Must("n3", "vm start 101")
	since = time.Now()
	testutil.Must(t, syscall.Kill(g.QEMU().pid, syscall.SIGABRT))
	r.Logged("n1", agentUnit, since, "QEMU has crashed", "vmid=101", "signal: aborted")
}

func TestGuestLifecycle(t *testing.T) {
	r := open(t)
	g := r.Guest(110)
	file := g.disk(image.Config{})
	created := r.Must("n2", "vm create 110 --name life --memory 256 --virtio0 nas:0,import-from="+file+
		" --net0 virtio,bridge=vmbr0 --serial0 socket")
	if !strings.Contains(created.out, "guest 110 created on node n2") {
		t.Errorf("vm create prints %q", created.out)
	}
	g.MustBe("stopped", "n2", waitTimeout)
	r.Refused("n1", "vm console 110 --for 1s", "110")
	r.Must("n1", "vm start 110") // from another node
	g.MustBe("running", "n2", waitTimeout)
	r.Refused("n3", "vm start 110", "VM 110 already running")
	r.Refused("n3", "vm destroy 110", "VM 110 is running")
	g.MustRespond(waitTimeout)
	g.mustRespondOnConsole()

	since := time.Now()
	r.Must("n3", "vm shutdown 110 --timeout 3m") // the power button
	t.Logf("shut down in %v", time.Since(since).Round(time.Millisecond))
	g.MustBe("stopped", "n2", waitTimeout)
	r.Refused("n1", "vm shutdown 110", "VM 110 not running")
	r.Must("n1", "vm stop 110") // already stopped

	r.Must("n1", "vm start 110")
	r.Must("n1", "vm stop 110")
	g.MustBe("stopped", "n2", waitTimeout)
	if left := g.leftOn("n2"); left != "" {
		t.Errorf("after the stop n2 has %q", left)
	}
	if out := r.Must("n1", "storage content nas").out; !strings.Contains(out, "nas:110/vm-110-disk-0.") {
		t.Errorf("the disk is not listed:\n%s", out)
	}
	r.Must("n3", "vm destroy 110")
	r.Refused("n1", "vm status 110", "110", "does not exist")
	if out := r.Must("n1", "storage content nas").out; strings.Contains(out, "nas:110/") {
		t.Errorf("the disk still exists:\n%s", out)
	}
}

func TestANodeDeletesTheVolumesOfACreationThatAPowerCutInterrupted(t *testing.T) {
	r := open(t)
	file := r.Guest(110).disk(image.Config{})
	source, err := os.Open(filepath.Join(r.NAS(), filepath.Base(file)))
	testutil.Must(t, err)
	defer source.Close()
	_, err = unix.FcntlInt(source.Fd(), unix.F_SETLEASE, unix.F_WRLCK) // the import waits to open the file
	testutil.Must(t, err)
	params := map[string]string{"scsi0": "nas:1", "scsi1": "nas:0,import-from=" + file}
	_, err = r.API("n2").CreateGuest(r.ctx(waitTimeout), "n2", api.CreateGuestRequest{VMID: 110, Params: params})
	testutil.Must(t, err)
	listed := func(want bool) func() error {
		return func() error {
			if out := r.Must("n1", "storage content nas").out; strings.Contains(out, "nas:110/") != want {
				return fmt.Errorf("the storage has:\n%s", out)
			}
			return nil
		}
	}
	r.Eventually("the first volume is recorded", waitTimeout, func() error {
		record, err := os.ReadFile(filepath.Join(r.StateDir("n2"), "new-volumes", "110"))
		if !strings.Contains(string(record), "nas:110/") {
			return errors.Join(fmt.Errorf("the record is %q", record), err)
		}
		return nil
	})
	r.PowerOff("n2")
	testutil.Must(t, listed(true)())
	r.PowerOn("n2")
	r.AwaitHealthy()
	r.Refused("n1", "vm status 110", "does not exist")
	r.Eventually("the volume is deleted", waitTimeout, listed(false))
}

// mustRespondOnConsole queries the guest's state over its serial port, from another node.
func (g *guest) mustRespondOnConsole() {
	g.r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	port, err := g.r.API("n3").Console(ctx, g.owner(), g.id)
	if err != nil {
		g.r.t.Fatal(err)
	}
	defer context.AfterFunc(ctx, func() { _ = port.Close() })()
	if _, err := port.Write([]byte("status\r")); err != nil {
		g.r.t.Fatal(err)
	}
	in := bufio.NewScanner(port)
	for in.Scan() {
		if strings.Contains(in.Text(), g.ip+", up ") {
			_ = port.Close()
			return
		}
	}
	g.r.t.Errorf("the console of guest %d closed without a response: %v", g.id, in.Err())
}

// owner returns the guest's node.
func (g *guest) owner() string {
	g.r.t.Helper()
	row, err := g.Find()
	if err != nil {
		g.r.t.Fatal(err)
	}
	return row.Node
}
