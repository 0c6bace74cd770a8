package lxc

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func rawLines(lines ...string) (raw []pveconf.Prop) {
	for _, line := range lines {
		key, value, _ := strings.Cut(line, ":")
		raw = append(raw, pveconf.Prop{Key: key, Value: strings.TrimSpace(value)})
	}
	return raw
}

func addressing(address, gateway string) Addressing {
	a := Addressing{Addresses: []netip.Prefix{netip.MustParsePrefix(address)}}
	if gateway != "" {
		a.Gateways = []netip.Addr{netip.MustParseAddr(gateway)}
	}
	return a
}

// deviceAccess prints how null, zero and loop-control can be opened: for reading, for writing, and for both.
const deviceAccess = `for d in null zero loop-control; do
	(: </dev/$d) 2>&- && printf r; (: >/dev/$d) 2>&- && printf w; (: <>/dev/$d) 2>&- && printf b; printf ,; done`

func TestDeviceRulesChangeOnlyTheDevicesThatTheyName(t *testing.T) {
	const allow, deny = "lxc.cgroup2.devices.allow: ", "lxc.cgroup2.devices.deny: "
	base, dir := newSpec(t), t.TempDir()
	included, node := filepath.Join(dir, "vpn.conf"), "/run/loop-control"
	testutil.Must(t, os.WriteFile(included, []byte("lxc.cgroup2.devices.allow = c 10:237 r\n"), 0o644))
	testutil.Must(t, os.Mkdir(node, 0o755))
	testutil.Must(t, unix.Mount("tmpfs", node, "tmpfs", 0, "mode=755"))
	defer func() { _, _ = unix.Unmount(node, unix.MNT_DETACH), os.Remove(node) }()
	testutil.Must(t, errors.Join(unix.Mknod(node+"/node", unix.S_IFCHR, int(unix.Mkdev(10, 237))),
		os.Chmod(node+"/node", 0o666)))
	entry := "lxc.mount.entry: " + node + "/node dev/loop-control none bind,create=file"
	type example struct {
		want  string
		lines []string
	}
	for privileged, examples := range map[bool][]example{
		false: {
			{"rwb,rwb,rwb,", []string{allow + "c 10:237 rwm"}},
			{"rwb,rwb,rwb,", []string{allow, allow + "c 226:128 rwm # GPU", "lxc.include: " + dir}},
			{"rwb,rwb,r,", []string{deny + "c 10:* w"}},
			{"rwb,,rwb,", []string{"lxc.cgroup.devices.deny: c 1:5 rwm"}},
			{"rwb,rwb,r,", []string{deny + "a", allow + "/dev/loop-control r"}},
			{"rwb,rwb,rwb,", []string{deny + "c *:237 rwm", allow + `"c 10:237 r"`, allow + "c 10:237 w"}},
		},
		true: {
			{"rwb,rwb,,", []string{allow + "b 10:237 rwm"}},
			{"rwb,rwb,rwb,", []string{"lxc.cgroup.devices.allow: c 10:237 rwm"}},
			{"rwb,r,rwb,", []string{allow + "a", deny + "c 1:5 w"}},
			{"rwb,rwb,r,", []string{"lxc.include: " + included}},
			{"rwb,rwb,,", []string{allow}},
			{"rwb,rwb,rwb,", []string{allow, deny}},
		},
	} {
		s := base
		if privileged {
			s.IDMap = nil
		}
		s.Raw = rawLines(append(examples[0].lines, entry)...)
		p := start(t, s)
		for i, e := range examples {
			if s.Raw = rawLines(e.lines...); i > 0 { // a new filter is quicker than a new container
				testutil.Must(t, filterDevices(s, p.state.Cgroup))
			}
			if got, err := shell(t, p, deviceAccess); got != e.want || err != nil {
				t.Errorf("privileged %t, %q: got %q, %v; want %q", privileged, e.lines, got, err, e.want)
			}
		}
		testutil.Must(t, errors.Join(p.Stop(t.Context(), hangTimeout), p.Cleanup()))
	}
}

func TestOptionsOfAnUnprivilegedApplication(t *testing.T) {
	s, shared := newSpec(t), t.TempDir()
	testutil.Must(t, errors.Join(os.Chmod(shared, 0o755), os.WriteFile(shared+"/a", nil, 0o644),
		os.Chown(shared+"/a", 1005, 100007)))
	own := pveconf.MountIDs{Ranges: []pveconf.DiskIDs{{Container: 1000, Disk: 1005, Count: 1}}}
	s.Mounts = append(s.Mounts, newVolume(t, "mp0", "/home"), Mount{Key: "mp1", Volume: shared, Path: "/own", IDs: own},
		Mount{Key: "mp2", Volume: shared, Path: "/all", IDs: pveconf.MountIDs{Passthrough: true}})
	s.Mounts[1].KeepAttrs = true
	testutil.Must(t,
		WithVolume(t.Context(), t.TempDir(), s.Mounts[0].Image, VolumeOptions{}, func(root *os.File) error {
			return errors.Join(os.Chown(pathIn(root, "home"), 33, 44), os.Chmod(pathIn(root, "home"), 0o750))
		}))
	testutil.Must(t, exec.Command("debugfs", "-w", "-R", "mknod control c 10 237", s.Mounts[1].Image.Path).Run())
	const script = `(cd /home; umask 027; mknod z c 1 5; mknod /n c 1 3; stat -c '%u %a %t:%T' z /n; head -c 2 z | wc -c
		chmod 666 control; (mknod mem c 1 1; mknod disk b 7 0; mknod /dev/shm/n c 1 3; cat control) 2>&1 | grep -c permitted
		mknod /own/n c 1 3 2>&1 | grep -c denied; mknod whiteout c 0 0
		mknod console c 5 1; (: <console) 2>&1 | grep -c permitted) >/part 2>&1; mv /part /result; sleep 1000`
	s.Entrypoint, s.Features.Mknod = []string{"/bin/sh", "-c", script}, true
	p := start(t, s)
	wantOutput(t, p, "stat -c '%u:%g %a' /home /own/a /all/a /dev/shm",
		"33:44 750\n1000:7 644\n1005:65534 644\n0:0 1777")
	awaitOutput(t, p, "ls /result", "/result")
	wantOutput(t, p, "cat /result", "0 640 1:5\n0 640 1:3\n2\n4\n1\n1")

	tool := func(args ...string) string {
		out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v", args[0], err)
		}
		return strings.TrimSpace(string(out))
	}
	got := []string{
		tool("lxc-ls", "--running"), tool("lxc-info", "-n", "200", "-sH"),
		tool("lxc-attach", "-n", "200", "--", "/bin/sh",
			"-c", "echo $(hostname; id -u; grep Seccomp: /proc/$$/status)"),
	}
	if diff := cmp.Diff([]string{"200", "RUNNING", "box 0 Seccomp: 2"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestPrivilegedOptionsApplyAndUserLXCIsUntouched(t *testing.T) {
	s := newSpec(t)
	const public = "/var/lib/lxc"
	testutil.Must(t, unix.Mount("tmpfs", public, "tmpfs", 0, ""))
	defer unix.Unmount(public, unix.MNT_DETACH)
	testutil.Must(t, errors.Join(os.Mkdir(public+"/200", 0o755), os.WriteFile(public+"/200/config", nil, 0o644)))
	out := testutil.Value(exec.Command("losetup", "-f", "--show", newVolume(t, "disk", "").Image.Path).Output())(t)
	device := strings.TrimSpace(string(out))
	defer exec.Command("losetup", "-d", device).Run()
	s.IDMap, s.Mounts[0].Quota = nil, true
	s.Mounts = append(s.Mounts, Mount{Key: "mp0", Volume: device, Path: "/disk"})
	p := start(t, s)
	wantOutput(t, p, `ls /disk; set -- $(grep ' / .*usrjquota=aquota.user' /proc/mounts); `+
		`test -b "$1" && head -c 1 "$1" 2>&1 | grep -c 'not permitted'`, "lost+found\n1")
	if out, _ := exec.Command("lxc-info", "-n", "200", "-sH").Output(); string(out) != "STOPPED\n" {
		t.Errorf("the user's container is %q", out)
	}
}

func TestMountIDMapOverridesOtherIDs(t *testing.T) {
	ids, own := IDMap{{false, 0, 1000, 10}}, []pveconf.DiskIDs{{Container: 2, Disk: 5, Count: 2}}
	for shifted, want := range map[bool]string{
		false: "[{false 5 1002 2} {false 0 1000 2} {false 4 1004 1} {false 7 1007 3}]",
		true:  "[{false 5 1002 2} {false 1000 1000 2} {false 1004 1004 6}]",
	} {
		if got := fmt.Sprint(ids.diskMap(own, shifted)); got != want {
			t.Errorf("shifted %t: got %s, want %s", shifted, got, want)
		}
	}
}
