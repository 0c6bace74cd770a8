package lxc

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
	"testing"
	"testing/iotest"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	runDir      = "/run/containers"
	hangTimeout = time.Minute
)

// newSpec returns an unprivileged BusyBox container.
func newSpec(t testing.TB) Spec {
	t.Helper()
	needVolumes(t)
	s := Spec{
		VMID: 200, RunDir: runDir, Hostname: "box", IDMap: DefaultIDMap(), Limits: Limits{MemoryMiB: 128},
		TTYs: 1, Console: true, HaltSignal: "SIGUSR2",
	}
	if err := errors.Join(noSandbox, CheckHost(s)); err != nil {
		t.Skip(err)
	}
	busybox, err := exec.LookPath("busybox")
	if err != nil || exec.Command("ldd", busybox).Run() == nil {
		t.Skip("needs the package busybox-static")
	}
	tree := t.TempDir()
	for _, dir := range []string{"bin", "sbin", "etc", "root", "proc", "sys", "dev", "home"} {
		testutil.Must(t, os.Mkdir(filepath.Join(tree, dir), 0o755))
	}
	for name, text := range map[string]string{
		"bin/busybox": string(testutil.Value(os.ReadFile(busybox))(t)),
		"etc/inittab": "::sysinit:/bin/sh -c 'echo boot >> /boots'\ntty1::respawn:/bin/sh\n::shutdown:/bin/sh -c '> " +
			"/halted; kill -9 -1'\n",
		"etc/passwd": "root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/home:/bin/sh\n",
		"etc/group":  "root:x:0:\nstaff:x:50:\n",
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(tree, name), []byte(text), 0o755))
	}
	for _, name := range []string{"bin/sh", "sbin/init"} {
		testutil.Must(t, os.Symlink("/bin/busybox", filepath.Join(tree, name)))
	}
	s.Mounts = []Mount{newVolume(t, "rootfs", "/", "-d", tree)}
	return s
}

func newVolume(t testing.TB, key, path string, options ...string) Mount {
	t.Helper()
	img := Image{filepath.Join(t.TempDir(), key+".raw"), storage.Raw}
	testutil.Must(t, exec.Command("mkfs.ext4", append(options, "-q", "-b", "4096", img.Path, "32M")...).Run())
	return Mount{Key: key, Volume: "test:" + key, Image: img, Path: path}
}

func guestCgroup(s Spec) sys.Cgroup {
	return sys.Cgroup(cgroupRoot).Child("guests").Child(s.VMID.String())
}

func tryStart(t testing.TB, s Spec) (*Process, error) {
	testutil.Must(t, guestCgroup(s).Create())
	t.Cleanup(func() {
		testutil.Must(t, killCgroup(context.Background(), guestCgroup(s)))
		Adopt(context.Background(), runDir, s.VMID)
		testutil.Must(t, guestCgroup(s).Remove())
	})
	p, err := Start(t.Context(), s, string(guestCgroup(s)), StartOptions{Logf: t.Logf})
	if err == nil {
		t.Cleanup(func() { p.Close() })
	}
	return p, err
}

func start(t testing.TB, s Spec) *Process {
	t.Helper()
	return testutil.Value(tryStart(t, s))(t)
}

func shell(t *testing.T, p *Process, script string) (string, error) {
	var out, stderr bytes.Buffer
	status, err := p.Exec(t.Context(), Command{Args: []string{"/bin/sh", "-c", script}}, nil, &out, &stderr)
	if err == nil && status != 0 {
		err = errors.New(stderr.String())
	}
	return strings.TrimSpace(out.String()), err
}

func wantOutput(t *testing.T, p *Process, script, want string) {
	t.Helper()
	if got, err := shell(t, p, script); err != nil || got != want {
		t.Errorf("%s: got %q, %v; want %q", script, got, err, want)
	}
}

func awaitOutput(t *testing.T, p *Process, script, want string) {
	t.Helper()
	testutil.Must(t, testutil.Poll(50*time.Millisecond, hangTimeout, func() error {
		if got, err := shell(t, p, script); err != nil || got != want {
			return errors.Join(errors.New(script+" prints "+got), err)
		}
		return nil
	}))
}

func readVolume(t *testing.T, m Mount, name string) (text []byte) {
	t.Helper()
	testutil.Must(t, WithVolume(t.Context(), t.TempDir(), m.Image, VolumeOptions{}, func(root *os.File) (err error) {
		text, err = os.ReadFile(pathIn(root, name))
		return err
	}))
	return text
}

func wantNothingLeft(t *testing.T, s Spec, exports ...export) {
	t.Helper()
	if populated, _ := guestCgroup(s).Populated(); populated {
		t.Error("processes remain")
	}
	if ids := testutil.Value(List(runDir))(t); len(ids) > 0 {
		t.Errorf("files remain: %v", ids)
	}
	if slices.ContainsFunc(exports, export.attached) {
		t.Error("a loop device remains")
	}
}

func TestAContainerRebootsIsAdoptedAndShutsDownCleanly(t *testing.T) {
	s := newSpec(t)
	veth := &netlink.Veth{Name: "veth200i0", PeerName: "peer200i0"}
	testutil.Must(t, netlink.LinkAdd(veth))
	defer netlink.LinkDel(veth)
	s.NICs = []NIC{{
		Key: "net0", Host: veth.Name, Peer: veth.PeerName, Name: "eth0", MAC: "bc:24:11:00:00:01",
		Static: addressing("192.0.2.5/24", ""), HostManaged: true,
	}}
	p := start(t, s)
	awaitOutput(t, p, "cat /boots", "boot")
	wantOutput(t, p, "hostname; echo $(cat /proc/self/uid_map); stat -c %u /bin", "box\n0 100000 65536\n0")
	_, err := Start(t.Context(), s, string(guestCgroup(s)), StartOptions{})
	testutil.WantErrorWith(t, err, model.ErrBusy, "already running")
	testutil.WantErrorWith(t, Check(t.Context(), t.TempDir(), s.Mounts[0].Image), storage.ErrInUse, "in use")

	root := testutil.Value(p.openVolume("rootfs"))(t)
	testutil.Must(t,
		errors.Join(unix.IoctlSetInt(int(root.Fd()), volumeserver.FreezeIoctl, 0), root.Close(), p.Close()))
	p, _, err = Adopt(t.Context(), runDir, s.VMID)
	testutil.Must(t, err)
	defer p.Close()
	shell(t, p, "reboot -f")
	awaitOutput(t, p, "cat /boots", "boot\nboot")
	if got := testutil.Value(p.Interfaces())(t); !slices.ContainsFunc(got, func(i Interface) bool {
		return i.Name == "eth0" && i.MAC == s.NICs[0].MAC && slices.Contains(i.Addresses, "192.0.2.5/24")
	}) {
		t.Errorf("interfaces after the reboot: %v", got)
	}
	if pids := testutil.Value(guestCgroup(s).Child(monitorCgroup).Procs())(t); !slices.Contains(pids, p.PID()) {
		t.Errorf("the monitor %d is not in its cgroup: %v", p.PID(), pids)
	}
	if u := p.Usage(); u.Memory == 0 || u.Disk == 0 || u.DiskRead == 0 {
		t.Errorf("usage: %+v", u)
	}

	testutil.Must(t, p.Shutdown(t.Context(), hangTimeout))
	testutil.Must(t, p.Cleanup())
	wantNothingLeft(t, s, p.state.Exports...)
	testutil.Must(t, Check(t.Context(), t.TempDir(), s.Mounts[0].Image))
	readVolume(t, s.Mounts[0], "halted")
}

func TestOperationsInsideAContainer(t *testing.T) {
	s := newSpec(t)
	shared := t.TempDir()
	testutil.Must(t, errors.Join(os.Chmod(shared, 0o755), os.WriteFile(shared+"/private", nil, 0o600),
		os.WriteFile(shared+"/public", []byte("public"), 0o644)))
	s.Mounts = append(s.Mounts, Mount{Key: "mp0", Volume: shared, Path: "/srv/data/shared"}, newVolume(t, "mp1",
		"/srv/data"),
		newVolume(t, "mp2", "/shifted", "-E", "root_owner=100000:100000"), newVolume(t, "mp3", "/fixed"))
	s.Mounts[2].Options, s.Mounts[4].ReadOnly = []string{"noexec", "noatime", "lazytime"}, true
	s.Devices = []pveconf.Device{{Key: "dev0", Path: "/dev/loop-control", Mode: 0o640, UID: 1000, ReadOnly: true}}
	s.Env, s.Features.FUSE = []string{`GREETING="hello" # world `}, true
	// The test has its own mount namespace.
	testutil.Must(t, unix.Mount("tmpfs", filepath.Dir(lxcfsDir), "tmpfs", 0, "mode=755"))
	defer unix.Unmount(filepath.Dir(lxcfsDir), unix.MNT_DETACH)
	testutil.Must(t, errors.Join(os.MkdirAll(lxcfsDir+"/proc", 0o755),
		os.WriteFile(lxcfsDir+"/proc/meminfo", []byte("from lxcfs"), 0o644)))
	testutil.Must(t, exec.Command("debugfs", "-w", "-R", "mknod zero c 1 5", s.Mounts[2].Image.Path).Run())
	p := start(t, s)
	pull := func(name string) (string, error) {
		f, err := p.Pull(name)
		if err != nil {
			return "", err
		}
		defer f.Close()
		text, err := io.ReadAll(f)
		return string(text), err
	}

	t.Run("mounts and devices", func(t *testing.T) {
		wantOutput(t, p, "touch /srv/data/a /shifted/a; stat -c %u /srv/data/a /shifted/a; cat /srv/data/shared/public",
			"0\n0\npublic")
		wantOutput(t, p, "grep -c ' /srv/data .*lazytime,nodev,noexec,noatime' /proc/mounts; touch /fixed/a 2>&1 | "+
			"grep -c Read-only", "1\n1")
		wantOutput(t, p, "chmod 666 /srv/data/zero; head -c 1 /srv/data/zero 2>&1 | grep -c denied; cat /proc/meminfo",
			"1\nfrom lxcfs")
		wantOutput(t, p, "stat -c '%u %a' /dev/loop-control /dev/fuse; ( (: < /dev/loop-control); (: > "+
			"/dev/loop-control); (: <> /dev/loop-control)) 2>&1 | grep -c 'not permitted'", "1000 640\n0 666\n2")
		wantOutput(t, p, `grep Seccomp: /proc/1/status; tr '\0' '\n' < /proc/1/environ | grep GREET; echo "$GREETING"!`,
			"Seccomp:\t2\nGREETING=\"hello\" # world \n\"hello\" # world !")
	})
	t.Run("exec", func(t *testing.T) {
		var out, stderr bytes.Buffer
		input := strings.Repeat("input\n", 100000)
		c := Command{Args: []string{"sh", "-c", `cat; echo "$A" >&2; sleep 1000 & exit 7`}, Env: []string{"A=b c"}}
		status, err := p.Exec(t.Context(), c, strings.NewReader(input), &out, &stderr)
		if status != 7 || err != nil || out.String() != input || stderr.String() != "b c\n" {
			t.Errorf("got status %d, %v, %d bytes and %q", status, err, out.Len(), &stderr)
		}
		for script, want := range map[string]int{"/missing": 127, "sh -c kill${IFS}-9${IFS}$$": 137} {
			if status, err := p.Exec(t.Context(), Command{Args: strings.Fields(script)}, nil, nil,
				nil); status != want ||
				err != nil {
				t.Errorf("%s: got status %d, %v; want %d", script, status, err, want)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		go p.Exec(ctx, Command{Args: []string{"sh", "-c", "sleep 4242; :"}}, nil, nil, nil)
		awaitOutput(t, p, "ps | grep -c ' sleep 424[2]$'", "1")
		cancel()
		awaitOutput(t, p, "ps | grep -c ' sleep 424[2]$'; :", "0")
	})
	t.Run("terminals", func(t *testing.T) {
		terminal := testutil.Value(p.ExecTerminal(Command{Args: []string{"sh", "-c", "stty size; exit 3"}}, 100, 30))(t)
		defer terminal.Close()
		if out := testutil.Value(io.ReadAll(terminal))(t); !strings.Contains(string(out), "30 100") ||
			terminal.Wait() != 3 {
			t.Errorf("got %q and status %d", out, terminal.Wait())
		}
		for _, mode := range []string{"tty", "shell"} {
			console := testutil.Value(p.Console(mode))(t)
			go io.Copy(io.Discard, console)
			io.WriteString(console, "ouch /"+mode+"\x01t\n") // at once, and with Ctrl-A for the shell
			testutil.Must(t, testutil.Poll(100*time.Millisecond, hangTimeout, func() error {
				_, err := pull("/" + mode)
				return err
			}))
			console.Close()
		}
	})
	t.Run("push and pull", func(t *testing.T) {
		push := func(f File, text string) error { return p.Push(t.Context(), f, strings.NewReader(text)) }
		wantOutput(t, p, "chown 1000 /home; chmod 700 /home; ln -s ../../../../home /link; mkfifo /fifo", "")
		testutil.Must(t, push(File{Path: "/link/file", Mode: 0o4600, User: "ann", Group: "staff"}, "a long text"))
		wantOutput(t, p, "stat -c '%u:%g %a' /home/file", "1000:50 4600")
		testutil.Must(t, push(File{Path: "/home/file", User: "1000"}, "short"))
		wantOutput(t, p, "mkdir /ram; mount -t tmpfs none /ram", "")
		testutil.Must(t, push(File{Path: "/ram/file"}, "old"))
		testutil.Must(t, push(File{Path: "/ram/file"}, strings.Repeat("x", 9<<20)+"end"))
		wantOutput(t, p, "stat -c %s /ram/file; tail -c 3 /ram/file", "9437187\nend")
		if used := testutil.Value(p.payload().Child(pushCgroup).CPUTime())(t); used == 0 {
			t.Error("the file in memory was not written from the container's cgroup")
		}
		for _, name := range []string{"/home/file", "/home/new"} {
			if err := p.Push(t.Context(), File{Path: name}, iotest.ErrReader(io.ErrUnexpectedEOF)); err == nil {
				t.Errorf("a broken upload to %s succeeded", name)
			}
		}
		if got, err := pull("/link/file"); got != "short" || err != nil {
			t.Errorf("got %q, %v", got, err)
		}
		for name, want := range map[string]error{
			"/home/new": model.ErrNotFound, shared + "/public": model.ErrNotFound,
			"/srv/data/shared/private": model.ErrInvalid,
			"/fifo":                    model.ErrInvalid, "/proc/version": model.ErrInvalid, "/etc": model.ErrInvalid,
			"relative": model.ErrInvalid,
		} {
			if _, err := pull(name); !errors.Is(err, want) {
				t.Errorf("pull %s: got %v, want %v", name, err, want)
			}
		}
		testutil.WantErrorWith(t, push(File{Path: "/srv/data/shared/new"}, ""), model.ErrInvalid, "permission denied")
		testutil.WantErrorWith(t, push(File{Path: "/new", User: "bob"}, ""), model.ErrInvalid, `no user "bob"`)
	})
	t.Run("pause and freeze", func(t *testing.T) {
		wantOutput(t, p, "echo unsynced > /srv/data/file", "")
		testutil.Must(t, p.Pause(t.Context()))
		_, err := shell(t, p, "true")
		testutil.WantErrorWith(t, err, model.ErrBusy, "paused")
		testutil.Must(t, errors.Join(p.FreezeFilesystems(t.Context()), p.FreezeFilesystems(t.Context())))
		snapshot := Mount{Image: Image{filepath.Join(t.TempDir(), "copy"), storage.Raw}}
		testutil.Must(t, exec.Command("cp", s.Mounts[2].Image.Path, snapshot.Image.Path).Run())
		p.frozen.pipe.Close() // as if this process had died
		testutil.Must(t, p.Resume())
		wantOutput(t, p, "echo later > /srv/data/file", "")
		testutil.Must(t, p.ThawFilesystems(t.Context()))
		if got := string(readVolume(t, snapshot, "file")); got != "unsynced\n" {
			t.Errorf("the snapshot has %q", got)
		}
	})
	t.Run("grow", func(t *testing.T) {
		err := p.Grow(t.Context(), "mp1", 256<<20)
		if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has == 0 {
			testutil.WantErrorWith(t, err, model.ErrUnavailable, "CAP_SYS_RESOURCE")
			wantOutput(t, p, "cat /sys/block/"+filepath.Base(p.state.Exports[1].Loop)+"/size", "524288")
			return
		}
		testutil.Must(t, err)
		wantOutput(t, p, "echo $(($(stat -f -c %b /srv/data) > 50000))", "1")
	})
	t.Run("halt keeps the daemon", func(t *testing.T) {
		forgotten := testutil.Value(p.Pull("/etc/passwd"))(t)
		defer forgotten.Close()
		testutil.Must(t, p.Halt(t.Context(), 0))
		testutil.Must(t, p.Execute(t.Context(), "query-block-exports", nil, nil))
		testutil.Must(t, errors.Join(p.Stop(t.Context(), hangTimeout), p.Cleanup()))
		wantNothingLeft(t, s, p.state.Exports...)
		if got := string(readVolume(t, s.Mounts[2], "file")); got != "later\n" {
			t.Errorf("the volume has %q", got)
		}
	})
}

func TestStorageDaemonExitStopsContainerKeepsSyncedData(t *testing.T) {
	s := newSpec(t)
	s.IDMap = nil
	p := start(t, s)
	wantOutput(t, p, "echo $(cat /proc/self/uid_map); echo synced | dd of=/file conv=fsync", "0 0 4294967295")
	testutil.Must(t, p.FreezeFilesystems(t.Context()))
	testutil.Must(t, p.ThawFilesystems(t.Context()))
	wantOutput(t, p, "echo again | dd of=/file conv=fsync,notrunc bs=7 seek=1", "")
	testutil.Must(t, guestCgroup(s).Child(sys.DiskCgroup).Kill())
	testutil.Must(t, errors.Join(p.Wait(testutil.Context(t, hangTimeout)), p.Cleanup()))
	wantNothingLeft(t, s)
	if got := string(readVolume(t, s.Mounts[0], "file")); got != "synced\nagain\n" {
		t.Errorf("the volume has %q", got)
	}
}

func TestAdoptCleansUpAfterAnApplicationThatExitedUnobserved(t *testing.T) {
	s := newSpec(t)
	s.Entrypoint = []string{"/bin/sh", "-c", "until test -e /stop; do sleep 0.05; done; echo two words > /result"}
	s.Features.Nesting, s.TTYs, s.Console = true, 0, false
	p := start(t, s)
	wantOutput(t, p, "ls /dev/.lxc", "proc\nsys")
	testutil.Must(t, p.Close())
	testutil.Must(t, os.WriteFile(p.volumePath("rootfs")+"/stop", nil, 0o600))
	testutil.Eventually(t, "the monitor has exited", func() bool { return p.state.Monitor.checkAlive() != nil })
	_, _, err := Adopt(t.Context(), runDir, s.VMID)
	testutil.WantErrorWith(t, err, model.ErrNotFound, "not running")
	wantNothingLeft(t, s, p.state.Exports...)
	if got := string(readVolume(t, s.Mounts[0], "result")); got != "two words\n" {
		t.Errorf("the volume has %q", got)
	}
}

func TestTheOutputOfAnApplicationOutlastsItAndIsBounded(t *testing.T) {
	s := newSpec(t)
	s.Console = true
	s.Entrypoint = []string{
		"/bin/sh", "-c", "seq 60000; until test -e /stop; do sleep 0.05; done; echo boom >&2; exit 7",
	}
	p := start(t, s)
	testutil.Must(t, os.WriteFile(p.volumePath("rootfs")+"/stop", nil, 0o600))
	testutil.Must(t, p.Wait(t.Context()))
	var warning string
	p.warnOfEarlyExit(t.Context(), func(format string, args ...any) { warning = fmt.Sprintf(format, args...) })
	testutil.Must(t, p.Cleanup())
	if !strings.Contains(warning, "exited immediately") || !strings.HasSuffix(warning, `boom"`) {
		t.Errorf("the warning is %q", warning)
	}
	if info := testutil.Value(os.Stat(s.outputFile()))(t); info.Size() > 128<<10 || info.Mode().Perm() != 0o600 {
		t.Errorf("the output file has %d bytes and mode %s", info.Size(), info.Mode())
	}
}

func TestFailedStartReportsWhyAndLeavesNothing(t *testing.T) {
	base := newSpec(t)
	outside := t.TempDir()
	testutil.Must(t,
		WithVolume(t.Context(), t.TempDir(), base.Mounts[0].Image, VolumeOptions{}, func(root *os.File) error {
			return os.Symlink(outside, pathIn(root, "link"))
		}))
	for want, change := range map[string]func(*Spec){
		`Failed to exec "/missing"`: func(s *Spec) { s.Entrypoint = []string{"/missing"} },
		"lxc.nonsense":              func(s *Spec) { s.Raw = []pveconf.Prop{{Key: "lxc.nonsense", Value: "1"}} },
		"contains a symbolic link":  func(s *Spec) { s.Mounts = append(s.Mounts, newVolume(t, "mp0", "/link/below")) },
		"create that directory first": func(s *Spec) {
			s.Mounts = append(s.Mounts, Mount{Key: "mp0", Volume: outside, Path: "/a"}, newVolume(t, "mp1", "/a/new"))
		},
		"no ext4 file system": func(s *Spec) {
			s.Mounts = append(s.Mounts, Mount{
				Key: "mp0", Path: "/a", Image: newImage(t, t.TempDir(), storage.Raw, "8M"),
			})
		},
	} {
		s := base
		change(&s)
		if _, err := tryStart(t, s); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
		wantNothingLeft(t, s)
	}
	testutil.Must(t, Check(t.Context(), t.TempDir(), base.Mounts[0].Image))
	if entries := testutil.Value(os.ReadDir(outside))(t); len(entries) > 0 {
		t.Errorf("a mount point was created outside the container: %v", entries)
	}
	testutil.Must(t, guestCgroup(base).Remove())
	_, err := Start(t.Context(), base, string(guestCgroup(base)), StartOptions{})
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "not authorized")
	if _, err := os.Stat(string(guestCgroup(base))); err == nil {
		t.Error("the start has created the guest's cgroup")
	}
}

func TestAContainerIsNotRunningAfterItsCleanup(t *testing.T) {
	p := start(t, newSpec(t))
	testutil.Must(t, p.Stop(t.Context(), 0))
	<-p.Done()
	testutil.Must(t, errors.Join(p.Cleanup(), p.Close()))
	if p.Running() {
		t.Error("the container is reported as running")
	}
}
