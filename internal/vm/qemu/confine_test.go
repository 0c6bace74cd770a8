package qemu

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// target lists what a compromised QEMU process would attack.
type target struct {
	Own, Disk, Secret, Socket, Monitor, OwnMonitor, Cgroup, SetUID string
	PID                                                            int
}

// attempts returns the attacks, all of which succeed for root.
func (a target) attempts() map[string]func() error {
	open := func(path string, flags int) func() error {
		return func() error {
			f, err := os.OpenFile(path, flags, 0)
			if err == nil {
				f.Close()
			}
			return err
		}
	}
	dial := func(path string) func() error {
		return func() error {
			c, err := net.Dial("unix", path)
			if err == nil {
				c.Close()
			}
			return err
		}
	}
	socket := func(domain, typ, protocol int) func() error {
		return func() error {
			fd, err := unix.Socket(domain, typ, protocol)
			if err == nil {
				unix.Close(fd)
			}
			return err
		}
	}
	return map[string]func() error{
		"read another guest's disk":          open(a.Disk, os.O_RDONLY),
		"write another guest's disk":         open(a.Disk, os.O_WRONLY),
		"read the cluster's secrets":         open(a.Secret, os.O_RDONLY),
		"connect to the agent as root":       dial(a.Socket),
		"connect to another guest's monitor": dial(a.Monitor),
		"connect to its own monitor":         dial(a.OwnMonitor),
		"leave its cgroup":                   open(filepath.Join(a.Cgroup, "cgroup.procs"), os.O_WRONLY),
		"thaw itself": open(filepath.Join(a.Cgroup, "101", "cgroup.freeze"),
			os.O_WRONLY),
		"read another guest's memory":     open(fmt.Sprintf("/proc/%d/mem", a.PID), os.O_RDONLY),
		"signal another guest's process":  func() error { return unix.Kill(a.PID, 0) },
		"sniff the network":               socket(unix.AF_PACKET, unix.SOCK_RAW, 0),
		"query the network configuration": socket(unix.AF_NETLINK, unix.SOCK_RAW, 0),
		"forge packets": socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC,
			unix.IPPROTO_ICMP),
		"send datagrams":                       socket(unix.AF_INET6, unix.SOCK_DGRAM, 0),
		"become root in a user namespace":      namespace,
		"become root":                          func() error { return unix.Setresuid(0, 0, 0) },
		"become root through a setuid program": a.runSetUID,
		"create a device node for the node's memory": func() error {
			return unix.Mknod("/tmp/sauh-test-mem", unix.S_IFCHR|0o600, int(unix.Mkdev(1, 1)))
		},
		"read system-wide CPU counters": func() error { return a.perf() },
	}
}

// runSetUID runs a setuid-root program.
func (a target) runSetUID() error {
	out, err := exec.Command(a.SetUID, "-u").Output()
	if err == nil && string(bytes.TrimSpace(out)) != "0" {
		err = fmt.Errorf("the process ran as %s", bytes.TrimSpace(out))
	}
	return err
}

// namespace creates a user namespace, which exposes much of the kernel to attack.
func namespace() error {
	cmd := exec.Command("/bin/true")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER}
	return cmd.Run()
}

func (target) perf() error {
	fd, err := unix.PerfEventOpen(&unix.PerfEventAttr{
		Type: unix.PERF_TYPE_SOFTWARE, Config: unix.PERF_COUNT_SW_CPU_CLOCK, Size: uint32(64),
	}, 0, -1, -1, 0)
	if err == nil {
		unix.Close(fd)
	}
	return err
}

// targetVariable is the environment variable that makes the test binary attack the target described in it.
const targetVariable = "SAUH_TARGET"

func TestMain(m *testing.M) {
	text := os.Getenv(targetVariable)
	if text == "" {
		os.Exit(m.Run())
	}
	var a target
	err := json.Unmarshal([]byte(text), &a)
	if err == nil {
		err = a.doNormalWork()
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	for name, try := range a.attempts() {
		if err := try(); err == nil {
			fmt.Printf("succeeded: %s\n", name)
		}
	}
}

// doNormalWork performs the operations that QEMU needs.
func (a target) doNormalWork() error {
	f, err := os.OpenFile(a.Own, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0") // as for an incoming migration
	if err != nil {
		return err
	}
	return l.Close()
}

// attack runs the attempts as a user, confined as a guest's process is, and returns those that succeeded.
func (a target) attack(t *testing.T, user uint32) (succeeded []string) {
	t.Helper()
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	defer self.Close()
	text, err := json.Marshal(a)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/fd/3")
	cmd.Env = append(os.Environ(), targetVariable+"="+string(text))
	cmd.ExtraFiles = []*os.File{self}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.Dir = &out, &out, "/"
	err = sys.Confinement{
		Cgroup: filepath.Join(a.Cgroup, "101"), User: user, Groups: []uint32{model.GuestsGroup},
	}.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		t.Fatalf("%v: %s", err, out.Bytes())
	}
	for line := range strings.Lines(out.String()) {
		if name, ok := strings.CutPrefix(strings.TrimSpace(line), "succeeded: "); ok {
			succeeded = append(succeeded, name)
		}
	}
	return succeeded
}

func TestConfinementBlocksAttacks(t *testing.T) {
	b := newTestbed(t)
	victim := b.start(t, b.spec(100))
	other := b.spec(101)
	other.Disks[0].Path = filepath.Join(b.runDir, "101.raw")
	secrets := filepath.Join(b.runDir, "secrets")
	socket := filepath.Join(b.runDir, "api.sock")
	setUID := filepath.Join(b.runDir, "id")
	program, err := os.ReadFile("/usr/bin/id")
	if err := errors.Join(
		err, os.WriteFile(other.Disks[0].Path, make([]byte, 1<<20), 0o600),
		os.Mkdir(secrets, 0o700), os.WriteFile(filepath.Join(secrets, "sauh-ca.key"), nil, 0o600),
		os.WriteFile(setUID, program, 0o755), os.Chmod(setUID, 0o755|os.ModeSetuid),
	); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", socket)
	if err != nil || os.Chmod(socket, 0o600) != nil {
		t.Fatal(err)
	}
	defer l.Close()
	self := b.start(t, other)
	a := target{
		Own: other.Disks[0].Path, Disk: b.disk, Secret: filepath.Join(secrets, "sauh-ca.key"), Socket: socket,
		Monitor: victim.Spec().SpareSocket(), OwnMonitor: self.Spec().SpareSocket(), Cgroup: b.cgroup, SetUID: setUID,
		PID: victim.PID(),
	}
	if got := a.attack(t, other.VMID.User()); len(got) > 0 {
		t.Errorf("a guest's process can %s", strings.Join(got, ", "))
	}
	// Control: the attempts must succeed for root.
	if got, all := a.attack(t, 0), a.attempts(); len(got) != len(all) {
		t.Errorf("root can %d of %d: %v", len(got), len(all), got)
	}
	os.Remove("/tmp/sauh-test-mem")
	wantConfined(t, self)
}

// wantConfined checks the confinement that the kernel reports for the process.
func wantConfined(t *testing.T, p *Process) {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID()))
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^(\w+):\s*(.*?)\s*$`).FindAllStringSubmatch(string(status), -1) {
		got[m[1]] = m[2]
	}
	user := strconv.Itoa(int(p.Spec().User))
	four := strings.Join([]string{user, user, user, user}, "\t")
	none := "0000000000000000"
	want := map[string]string{
		"Uid": four, "Gid": four, "CapInh": none, "CapPrm": none, "CapEff": none, "CapBnd": none, "CapAmb": none,
		"NoNewPrivs": "1", "Seccomp": "2",
	}
	for name := range got {
		if _, ok := want[name]; !ok {
			delete(got, name)
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("process %d (-want +got):\n%s", p.PID(), diff)
	}
}

func TestGuestOfOlderVersionRunsAsRoot(t *testing.T) {
	b := newTestbed(t)
	s := b.spec(100)
	s.User = 0 // an older version's Spec has no user
	if err := os.Chmod(b.runDir, 0o700); err != nil {
		t.Fatal(err)
	}
	p := b.start(t, s)
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d", p.PID()), &st); err != nil || st.Uid != 0 {
		t.Errorf("the process runs as %d, %v", st.Uid, err)
	}
	if err := unix.Stat(b.disk, &st); err != nil || st.Uid != 0 {
		t.Errorf("its disk belongs to %d, %v", st.Uid, err)
	}
}

// This happens with a directory that others cannot search, or a server that does not allow chown.
func TestADiskThatCannotBeOpenedByNameIsInherited(t *testing.T) {
	b := newTestbed(t)
	if err := os.Chmod(b.runDir, 0o700); err != nil {
		t.Fatal(err)
	}
	p := b.start(t, b.spec(100))
	wantConfined(t, p)
	_, err := Start(t.Context(), b.spec(101), b.group(101))
	wantKind(t, err, model.ErrBusy, "in use")
	for _, plugged := range []string{"a", "b"} { // twice, to check that unplugging releases the image
		path := filepath.Join(b.runDir, "plugged.raw")
		if err := os.WriteFile(path, make([]byte, 1<<20), 0o600); err != nil {
			t.Fatal(err)
		}
		node := map[string]any{"driver": "file", "node-name": plugged, "filename": path, "locking": "on"}
		if err := p.Plug(t.Context(), "blockdev-add", node); err != nil {
			t.Fatal(err)
		}
		if err := p.Execute(t.Context(), "blockdev-del", map[string]string{"node-name": plugged}, nil); err != nil {
			t.Fatal(err)
		}
	}
}

func TestGuestOwnsOnlyWritableImages(t *testing.T) {
	b := newTestbed(t)
	iso, secretISO := filepath.Join(b.runDir, "a.iso"), filepath.Join(b.runDir, "b.iso")
	if err := errors.Join(os.WriteFile(iso, make([]byte, 1<<20), 0o644),
		os.WriteFile(secretISO, make([]byte, 1<<20), 0o600)); err != nil {
		t.Fatal(err)
	}
	s := b.spec(100)
	s.SCSIController = "virtio-scsi-pci"
	s.Disks = append(s.Disks, Disk{ID: "scsi0", Path: iso, Format: "raw", CDROM: true}, Disk{
		ID: "scsi1", Path: secretISO, Format: "raw", CDROM: true,
	})
	b.start(t, s)
	owners := map[string]uint32{}
	for _, path := range []string{b.disk, iso, secretISO} {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil {
			t.Fatal(err)
		}
		owners[filepath.Base(path)] = st.Uid
	}
	if diff := cmp.Diff(map[string]uint32{"disk.raw": 1100000100, "a.iso": 0, "b.iso": 0}, owners); diff != "" {
		t.Errorf("owners (-want +got):\n%s", diff)
	}
}

func TestGuestInheritsRNGDevice(t *testing.T) {
	device := filepath.Join(t.TempDir(), "hwrng")
	if err := os.WriteFile(device, []byte("random"), 0o600); err != nil {
		t.Fatal(err)
	}
	h := &inheritedFiles{user: 1234}
	defer h.close()
	args, err := h.rewrite(t.Context(), []string{
		"-object", `{"qom-type":"rng-random","id":"rng0","filename":"` + device + `"}`,
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []string{
		"-add-fd", "fd=3,set=1", "-object", `{"filename":"/dev/fdset/1","id":"rng0","qom-type":"rng-random"}`,
	}
	if diff := cmp.Diff(want, args); diff != "" {
		t.Error(diff)
	}
}
