package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api/console"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/golden"
)

// machines are the configurations in testdata/machines, by name.
func machines(t *testing.T) map[string]*pveconf.Guest {
	t.Helper()
	files, err := filepath.Glob("testdata/machines/*.conf")
	if err != nil || len(files) == 0 {
		t.Fatal("no configurations", err)
	}
	all := map[string]*pveconf.Guest{}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		g, err := pveconf.ParseGuest(text)
		if err != nil {
			t.Fatalf("%s: %v", f, err)
		}
		all[strings.TrimSuffix(filepath.Base(f), ".conf")] = g
	}
	return all
}

func TestMachineCommandLinesMatchGoldenFiles(t *testing.T) {
	for name, g := range machines(t) {
		for _, accel := range []string{TCG, KVM} {
			if accel == KVM && name != "windows" && name != "imported" {
				continue
			}
			t.Run(name+" "+accel, func(t *testing.T) {
				s, err := FromConfig(t.Context(), 100, g, "/run/sauh/qemu", accel, node1{})
				if err != nil {
					t.Fatal(err)
				}
				s = s.ForQEMU(debian13)
				golden.Check(t, "testdata/machines/"+name+"."+accel+".golden",
					oneOptionALine(Argv(s))+commands(t, s)+notes(s))
				text, err := json.Marshal(s)
				if err != nil {
					t.Fatal(err)
				}
				back := Spec{Notes: s.Notes}
				if err := json.Unmarshal(text, &back); err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(s, back); diff != "" {
					t.Errorf("the Spec changed in a JSON round trip:\n%s", diff)
				}
			})
		}
	}
}

func commands(t *testing.T, s Spec) string {
	t.Helper()
	var b strings.Builder
	for _, c := range s.Settings() {
		args, err := json.Marshal(c.Args)
		if err != nil {
			t.Fatal(err)
		}
		b.WriteString("then " + c.Name + " " + string(args) + "\n")
	}
	return b.String()
}

func notes(s Spec) string {
	if len(s.Notes) == 0 {
		return ""
	}
	return "note " + strings.Join(s.Notes, "\nnote ") + "\n"
}

// thisNode resolves volumes to new images in a directory.
type thisNode struct {
	t   *testing.T
	dir string
}

func (n thisNode) Attach(_ context.Context, volid string) (storage.Attachment, error) {
	path, format := filepath.Join(n.dir, filepath.Base(volid)), storage.Raw
	if strings.HasSuffix(path, ".qcow2") {
		format = storage.QCOW2
	}
	if _, err := os.Stat(path); err == nil {
		return storage.Attachment{Kind: storage.KindFile, Path: path, Format: format}, nil
	}
	out, err := exec.Command("qemu-img", "create", "-q", "-f", string(format), path, "16M").CombinedOutput()
	if err != nil {
		return storage.Attachment{}, errors.New(string(out))
	}
	return storage.Attachment{Kind: storage.KindFile, Path: path, Format: format}, nil
}

func (thisNode) Features(string) storage.Features { return storage.Features{} }

func (thisNode) Direct(path string) bool   { return ProbeDirect(path) }
func (thisNode) Host() Host                { h := ProbeHost(); h.Nested = "vmx"; return h }
func (thisNode) MTU(string) int            { return 1500 }
func (thisNode) CommonCPU(string) []string { return nil }
func (thisNode) Machine(ctx context.Context, name string) (string, error) {
	return ResolveMachine(ctx, name)
}

// QEMU accepts all arguments and settings in the golden files, and the relocated Spec accepts the VM's migration
// stream.
func TestEachConfigurationStartsAndMigrates(t *testing.T) {
	testutil.Slow(t, "starts and migrates a virtual machine for each golden configuration")
	if !inNetwork(t) {
		return
	}
	b := newTestbed(t)
	for name, g := range machines(t) {
		t.Run(name, func(t *testing.T) {
			s, err := FromConfig(t.Context(), 100, g, b.runDir, TCG, thisNode{t, b.runDir})
			if err != nil {
				t.Fatal(err)
			}
			if s.Firmware != "" {
				if _, err := os.Stat(s.Firmware); err != nil {
					t.Skip("needs the package ovmf: ", err)
				}
			}
			// Use less memory than configured, because no OS runs.
			if len(s.NUMA) == 0 {
				s.MemoryMiB = 128
			}
			s.Paused = true
			createNetwork(t, s)
			p, err := Start(t.Context(), s, b.group(100))
			if err != nil {
				t.Fatal(err)
			}
			defer kill(t, p)
			if s.Display {
				wantVNCGreeting(t, s)
			}
			there := startTarget(t, b, s)
			migrateGuest(t, p, there)
			for _, p := range []*Process{p, there} {
				if err := errors.Join(p.Quit(t.Context()), p.Cleanup()); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// startTarget starts a migration target for s, as another node would.
func startTarget(t *testing.T, b testbed, s Spec) *Process {
	t.Helper()
	dir := filepath.Join(b.runDir, "there")
	to, err := Relocate(t.Context(), s, dir, TCG, thisNode{t, b.runDir})
	if err != nil {
		t.Fatal(err)
	}
	to.NICs = slices.Clone(to.NICs)
	for i := range to.NICs {
		if to.NICs[i].Tap != "" {
			to.NICs[i].Tap += "b"
		}
	}
	createNetwork(t, to)
	group := filepath.Join(b.cgroup, "there")
	if err := sys.Cgroup(group).Create(); err != nil {
		t.Fatal(err)
	}
	p, err := Start(t.Context(), to, group)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { kill(t, p) })
	return p
}

// kill kills and cleans up a process that a test may have left.
func kill(t *testing.T, p *Process) {
	t.Helper()
	if err := errors.Join(p.Kill(context.WithoutCancel(t.Context())), p.Cleanup(), p.Close()); err != nil {
		t.Error(err)
	}
}

// wantVNCGreeting checks that a VNC server listens on the display socket.
func wantVNCGreeting(t *testing.T, s Spec) {
	t.Helper()
	conn, err := Console(t.Context(), s.RunDir, s.VMID, "display")
	if err != nil {
		t.Error(err)
		return
	}
	defer conn.Close()
	if err := console.ConnectDisplay(conn); err != nil {
		t.Errorf("the display: %v", err)
	}
}

// ownNetwork is set in the environment of a test that has its own network namespace.
const ownNetwork = "SAUH_TEST_NETWORK"

// inNetwork reruns the test in a new network namespace, and returns true there.
func inNetwork(t *testing.T) bool {
	t.Helper()
	if os.Getenv(ownNetwork) != "" {
		testutil.Must(t, exec.CommandContext(t.Context(), "ip", "link", "set", "lo", "up").Run())
		return true
	}
	if !testutil.Privileged() {
		t.Skip("needs root to create a network")
	}
	again := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	again.Env = append(os.Environ(), ownNetwork+"=1")
	again.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := again.CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
	return false
}

// createNetwork creates the bridges and taps for the NICs of s.
func createNetwork(t *testing.T, s Spec) {
	t.Helper()
	if !slices.ContainsFunc(s.NICs, func(n NIC) bool { return n.Tap != "" }) {
		return
	}
	if os.Getenv(ownNetwork) == "" {
		t.Fatal("this would change the host's network: call inNetwork first")
	}
	ip := func(args ...string) {
		t.Helper()
		if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
			t.Fatalf("ip %v: %v %s", args, err, out)
		}
	}
	if _, err := net.InterfaceByName("vmbr0"); err != nil {
		ip("link", "add", "vmbr0", "type", "bridge")
	}
	for _, n := range s.NICs {
		if n.Tap != "" {
			args := []string{
				"tuntap", "add", n.Tap, "mode", "tap", "user", fmt.Sprint(s.User), "group", fmt.Sprint(s.User),
				"vnet_hdr",
			}
			if s.NICQueues(n) > 1 {
				args = append(args, "multi_queue")
			}
			ip(args...)
			t.Cleanup(func() { _ = exec.Command("ip", "link", "del", n.Tap).Run() })
		}
	}
}

func TestIgnoredOptionsProduceNotes(t *testing.T) {
	for text, want := range map[string]string{
		"vga: qxl\n":                    "vga: qxl: this version has no QXL device",
		"scsi0: nas:100/x,iothread=1\n": "scsi0: iothread has no effect on this controller",
		"scsi0: nas:100/x,queues=2\nscsihw: virtio-scsi-pci\n":  "scsi0: queues has no effect on this controller",
		"net0: e1000=BC:24:11:00:00:01,bridge=vmbr0,queues=2\n": "net0: queues has no effect on this NIC model",
		"virtio0: nas:100/x,aio=native,cache=writeback\n":       "virtio0: aio=native is not available for this disk",
		"bios: ovmf\n":          "no efidisk0 is configured",
		"audio0: device=AC97\n": "audio0: driver=spice",
	} {
		s, err := fromText(t, text)
		if err != nil || !strings.Contains(strings.Join(s.Notes, "\n"), want) {
			t.Errorf("%q: %q %v, want %q", text, s.Notes, err, want)
		}
	}
}

func TestConflictingOptionsAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"vcpus: 3\ncores: 2\n":               "vcpus: 3 vCPUs exceed the maximum of 2",
		"machine: pc,viommu=intel\n":         "machine: viommu=intel requires a q35 machine",
		"memory: 513\nhugepages: 2\n":        "hugepages: 513 MiB",
		"memory: 513\nnuma: 1\nsockets: 2\n": "numa: 513 MiB",
		"memory: 512\nnuma: 1\nnuma0: cpus=0,memory=256\n": "numa0: the NUMA nodes total 256 MiB, " +
			"but the guest has 512",
		"memory: 512\nnuma: 1\nnuma1: cpus=0,memory=512\n": "numa1: numa0 is missing",
		"virtio0: nas:100/x,mbps=1,mbps_rd=1\n":            "virtio0: mbps limits reads and writes together",
		"virtio0: nas:100/x,iops=10,iops_max=5\n": "virtio0: iops_max requires iops and must be " +
			"greater than it",
		"net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,mtu=9000\n": "net0: mtu=9000 exceeds the MTU 1500 of bridge vmbr0",
		"net0: virtio=BC:24:11:00:00:01,tag=5\n":                 "net0: a NIC without a bridge cannot use VLANs",
	} {
		_, err := fromText(t, text)
		if !errors.Is(err, model.ErrInvalid) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}
