package daemons

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// fakeService runs nothing, and records what should run.
type fakeService struct {
	active   []Daemon
	started  []string
	startErr error
	stopErr  error
}

func (f *fakeService) running(_ context.Context, d Daemon) bool { return slices.Contains(f.active, d) }

func (f *fakeService) pid(ctx context.Context, d Daemon) int {
	if f.running(ctx, d) {
		return os.Getpid()
	}
	return 0
}

func (*fakeService) hold(context.Context, Daemon) Hold { return NotHeld }

func (f *fakeService) start(_ context.Context, d Daemon) error {
	f.started = append(f.started, d.Name())
	if f.startErr == nil {
		f.active = append(f.active, d)
	}
	return f.startErr
}

func (f *fakeService) stop(_ context.Context, d Daemon) error {
	if f.stopErr != nil {
		return f.stopErr
	}
	f.active = slices.DeleteFunc(f.active, func(o Daemon) bool { return o == d })
	return nil
}

func newSupervisor(t *testing.T, records ...string) (*Supervisor, *fakeService) {
	t.Helper()
	f := &fakeService{}
	k := New("n1", "/nowhere", slog.New(slog.DiscardHandler))
	k.service, k.lib, k.recordDir = f, t.TempDir(), t.TempDir()
	k.logFile = filepath.Join(t.TempDir(), "ceph.log")
	for _, r := range records {
		if err := os.WriteFile(filepath.Join(k.recordDir, r), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return k, f
}

func TestOnlyCompleteDaemonsRun(t *testing.T) {
	k, f := newSupervisor(t, "osd.0", "begun-osd.1", "mgr.n1", "mon.n1")
	k.Ensure(t.Context())
	k.Ensure(t.Context())
	if diff := cmp.Diff([]string{"mon.n1", "mgr.n1", "osd.0"}, f.started); diff != "" {
		t.Errorf("started (-want +got):\n%s", diff)
	}
}

func TestFailedDaemonStartBacksOff(t *testing.T) {
	k, f := newSupervisor(t, "osd.0")
	f.startErr = errors.New("no disk")
	k.Ensure(t.Context())
	k.Ensure(t.Context())
	if len(f.started) != 1 {
		t.Errorf("tried %d times", len(f.started))
	}
}

func TestInvalidOSDPathIsRejected(t *testing.T) {
	file := filepath.Join(t.TempDir(), "data")
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		path string
		size int64
		want string
	}{
		{"sdb", 0, "sdb is not an absolute path"},
		{"/dev/no-such-disk", 0, "device /dev/no-such-disk was not found"},
		{file + "-new", 0, "--size"},
		{file + "-new", 1 << 20, ", got 1.0 MiB"},
		{file, 8 << 30, "exists and is not a block device"},
		{"/dev/null", 0, "exists and is not a block device"},
	} {
		if _, err := checkOSDPath(t.Context(), c.path, c.size); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %d bytes: %v, want %q", c.path, c.size, err, c.want)
		}
	}
	if isFile, err := checkOSDPath(t.Context(), file+"-new", 8<<30); err != nil || !isFile {
		t.Errorf("a new file: %v %v", isFile, err)
	}
}

// Ceph gives a new OSD the lowest free number, for which this node may still have a daemon.
func TestNewOSDDoesNotReplaceDaemonWithSameNumber(t *testing.T) {
	k, f := newSupervisor(t, "osd.987654")
	existing := Daemon{"osd", "987654"}
	f.active = []Daemon{existing}
	var asked []string
	k.ask = func(_ context.Context, command ...string) ([]byte, error) {
		asked = append(asked, command[1])
		return []byte(`{"osdid":987654}`), nil
	}
	file := filepath.Join(t.TempDir(), "data")
	if _, err := k.CreateOSD(t.Context(), file, 8<<30); err == nil ||
		!strings.Contains(err.Error(), "already has osd.987654") {
		t.Errorf("got %v", err)
	}
	if !f.running(t.Context(), existing) || !slices.Contains(k.List(), existing) {
		t.Error("the existing daemon was stopped and removed")
	}
	if diff := cmp.Diff([]string{"new", "purge-new"}, asked); diff != "" {
		t.Errorf("Ceph commands (-want +got):\n%s", diff)
	}
}

// addOSD adds a file-backed OSD to k.
func addOSD(t *testing.T, k *Supervisor, id, uuid string) (d Daemon, file string) {
	t.Helper()
	d, file = Daemon{"osd", id}, filepath.Join(t.TempDir(), "data")
	dir := d.dir(k.lib)
	err := errors.Join(os.MkdirAll(dir, 0o700), os.Symlink(file, filepath.Join(dir, "block")))
	for name, text := range map[string]string{
		file: label + uuid + "\n", filepath.Join(dir, "fsid"): uuid + "\n", filepath.Join(k.recordDir, d.Name()): "",
	} {
		err = errors.Join(err, os.WriteFile(name, []byte(text), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	return d, file
}

func TestFailedOSDDestroyCanBeRetried(t *testing.T) {
	k, f := newSupervisor(t)
	d, file := addOSD(t, k, "2", "u2")
	errNoMonitor := errors.New("no monitor answers")
	k.ask = func(_ context.Context, command ...string) ([]byte, error) {
		if command[1] == "purge" {
			return nil, errNoMonitor
		}
		return []byte(`{"osds":[{"osd":2,"uuid":"u2"}]}`), nil
	}
	if err := k.DestroyOSD(t.Context(), 2, true, false, t.Logf); !errors.Is(err, errNoMonitor) {
		t.Errorf("got %v", err)
	}
	if k.Ensure(t.Context()); !f.running(t.Context(), d) {
		t.Error("the daemon is no longer running")
	}
	errNoMonitor = nil
	if err := k.DestroyOSD(t.Context(), 2, true, false, t.Logf); err != nil || len(k.List()) != 0 ||
		f.running(t.Context(), d) {
		t.Errorf("second attempt: %v", err)
	}
	if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("its file remains: %v", err)
	}
}

// A node that was removed from Ceph returns, and its OSD's number now belongs to another node.
func TestDestroyKeepsOtherNodesOSDWithSameNumber(t *testing.T) {
	for what, osds := range map[string]string{
		"another one": `{"osd":2,"uuid":"new"}`, "none": `{"osd":1,"uuid":"old"}`,
	} {
		k, _ := newSupervisor(t)
		_, file := addOSD(t, k, "2", "old")
		var asked []string
		k.ask = func(_ context.Context, command ...string) ([]byte, error) {
			asked = append(asked, command[1])
			return []byte(`{"osds":[` + osds + `]}`), nil
		}
		if err := k.DestroyOSD(t.Context(), 2, false, false, t.Logf); err != nil || len(k.List()) != 0 {
			t.Errorf("%s: %v, and %v remains", what, err, k.List())
		}
		if diff := cmp.Diff([]string{"dump"}, asked); diff != "" {
			t.Errorf("%s: asked of Ceph (-want +got):\n%s", what, diff)
		}
		if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: its file remains: %v", what, err)
		}
	}
}

func TestReusedDiskIsNotErased(t *testing.T) {
	for what, text := range map[string]string{
		"another OSD": label + "u3\n", "no OSD": "precious", "nothing there": "",
	} {
		k, _ := newSupervisor(t)
		d, file := addOSD(t, k, "2", "u2")
		if err := errors.Join(os.Remove(file), os.WriteFile(file, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
		if text == "" {
			if err := os.Remove(file); err != nil {
				t.Fatal(err)
			}
		}
		reported := ""
		if err := k.purge(t.Context(), d, func(format string, args ...any) {
			reported += fmt.Sprintf(format, args...)
		}); err != nil || len(k.List()) != 0 {
			t.Errorf("%s: %v, and %v remains", what, err, k.List())
		}
		if !strings.HasPrefix(reported, "WARN: nothing was erased because the data of osd.2 was not found: ") ||
			!strings.Contains(reported, file) {
			t.Errorf("%s: reported %q", what, reported)
		}
		if left, err := os.ReadFile(file); string(left) != text || (err != nil) != (text == "") {
			t.Errorf("%s: remaining content %q, %v", what, left, err)
		}
	}
}

// fakeCeph answers `ceph` commands from a table of OSDs by number.
type fakeCeph struct {
	osds            map[int]string // their UUIDs
	timeoutPrefixes []string       // prefixes of the commands that time out
	onCommand       func(command string)
}

func (f *fakeCeph) ask(ctx context.Context, command ...string) ([]byte, error) {
	line := strings.Join(command, " ")
	if f.onCommand != nil {
		f.onCommand(line)
	}
	if ctx.Err() != nil ||
		slices.ContainsFunc(f.timeoutPrefixes, func(begin string) bool { return strings.HasPrefix(line, begin) }) {
		return nil, errors.New("no monitor answers")
	}
	switch {
	case strings.HasPrefix(line, "osd new "):
		id := 0
		for f.osds[id] != "" {
			id++
		}
		f.osds[id] = command[2]
		return fmt.Appendf(nil, `{"osdid":%d}`, id), nil
	case strings.HasPrefix(line, "osd purge-new "):
		id, err := strconv.Atoi(command[2])
		delete(f.osds, id)
		return nil, err
	case strings.HasPrefix(line, "auth "):
		return []byte(`[{"key":"k"}]`), nil
	case line == "osd dump":
		var all []string
		for id, uuid := range f.osds {
			all = append(all, fmt.Sprintf(`{"osd":%d,"uuid":%q,"up":1}`, id, uuid))
		}
		return []byte(`{"osds":[` + strings.Join(all, ",") + `]}`), nil
	}
	return nil, nil
}

// installFakePrograms installs fakes of Ceph's programs, which write the same OSD label as the real ones.
func installFakePrograms(t *testing.T, k *Supervisor) {
	t.Helper()
	if err := chownToCeph(k.lib); err != nil {
		t.Skip("needs root, and Ceph's user: ", err)
	}
	bin := t.TempDir()
	for name, script := range map[string]string{
		"monmaptool": `for last; do :; done; echo map >"$last"`,
		"ceph-mon":   "",
		"ceph-osd": `printf 'bluestore block device\n%s\n' "$5" | dd conv=notrunc status=none of="` + k.lib +
			`/osd/ceph-$3/block"; [ -z "$BROKEN" ]`,
	} {
		if err := os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
}

func TestInterruptedMonitorJoinIsResumed(t *testing.T) {
	k, f := newSupervisor(t)
	installFakePrograms(t, k)
	ctx, cancel := context.WithCancel(t.Context())
	k.ask = (&fakeCeph{onCommand: func(command string) {
		if command == "quorum_status" {
			cancel() // the others already have it in their monitor map
		}
	}}).ask
	if err := k.CreateMon(ctx, Mon{First: true, Address: netip.MustParseAddr("10.0.2.1")}); err == nil ||
		!strings.Contains(err.Error(), "keeps retrying") {
		t.Errorf("got %v", err)
	}
	if d := (Daemon{"mon", "n1"}); !f.running(t.Context(), d) || !slices.Contains(k.List(), d) {
		t.Error("the existing daemon was stopped and removed")
	}
	asked := 0
	k.ask = func(context.Context, ...string) ([]byte, error) {
		if asked++; asked == 1 {
			return []byte(`{"quorum_names":["n2"]}`), nil
		}
		return []byte(`{"quorum_names":["n2","n1"]}`), nil
	}
	if err := k.CreateMon(t.Context(), Mon{}); err != nil {
		t.Errorf("second attempt: %v", err)
	}
	if err := k.CreateMon(t.Context(), Mon{}); err == nil || !strings.Contains(err.Error(), "already has mon.n1") {
		t.Errorf("once it is in the quorum: %v", err)
	}
}

func TestDeviceHealthIsDisabledUnlessConfigured(t *testing.T) {
	for dump, want := range map[string]int{
		`[]`: 1, `[{"section":"mgr","name":"mgr/devicehealth/enable_monitoring","value":"true"}]`: 0,
	} {
		k, f := newSupervisor(t)
		installFakePrograms(t, k)
		set := 0
		k.ask = func(ctx context.Context, command ...string) ([]byte, error) {
			switch line := strings.Join(command, " "); line {
			case "config dump":
				return []byte(dump), nil
			case "config set mgr mgr/devicehealth/enable_monitoring false --force":
				if set++; len(f.started) != 0 {
					t.Error("the manager ran before")
				}
			}
			return (&fakeCeph{}).ask(ctx, command...)
		}
		if err := k.CreateMgr(t.Context()); err != nil || set != want {
			t.Errorf("with %s: set %d times, %v", dump, set, err)
		}
	}
}

func TestInterruptedOSDStartIsResumed(t *testing.T) {
	k, f := newSupervisor(t)
	installFakePrograms(t, k)
	ctx, cancel := context.WithCancel(t.Context())
	c := &fakeCeph{osds: map[int]string{0: "another"}, onCommand: func(command string) {
		if command == "osd dump" {
			cancel()
		}
	}}
	k.ask = c.ask
	file := filepath.Join(t.TempDir(), "data")
	if _, err := k.CreateOSD(ctx, file, 8<<30); err == nil || !strings.Contains(err.Error(), "keeps retrying") {
		t.Errorf("got %v", err)
	}
	if !f.running(t.Context(), Daemon{"osd", "1"}) {
		t.Error("the daemon was stopped")
	}
	if id, err := k.CreateOSD(t.Context(), file, 8<<30); id != 1 || err != nil || len(c.osds) != 2 {
		t.Errorf("second attempt: osd.%d, %v; Ceph lists %v", id, err, c.osds)
	}
}

func TestPartialOSDIsRolledBackByNextCreate(t *testing.T) {
	// Ceph does not respond, which leaves the same state as a crash
	for broken, fails := range map[string][]string{"": {"auth", "osd purge-new"}, "yes": {"osd purge-new"}} {
		k, _ := newSupervisor(t)
		installFakePrograms(t, k)
		t.Setenv("BROKEN", broken)
		c := &fakeCeph{osds: map[int]string{}, timeoutPrefixes: fails}
		k.ask = c.ask
		file := filepath.Join(t.TempDir(), "data")
		if _, err := k.CreateOSD(t.Context(), file, 8<<30); err == nil || len(c.osds) != 1 {
			t.Errorf("without Ceph: %v, and Ceph lists %v", err, c.osds)
		}
		if _, err := os.Stat(file); err != nil {
			t.Error(err)
		}
		t.Setenv("BROKEN", "")
		c.timeoutPrefixes = nil
		if _, err := k.CreateOSD(t.Context(), file, 8<<30); err != nil || len(c.osds) != 1 ||
			len(k.listPartial()) != 0 {
			t.Errorf("second attempt: %v, Ceph lists %v, and %v remains", err, c.osds, k.listPartial())
		}
	}
}

func TestDiskIsClearedAfterLostPurgeReply(t *testing.T) {
	k, _ := newSupervisor(t)
	installFakePrograms(t, k)
	t.Setenv("BROKEN", "yes")
	c := &fakeCeph{osds: map[int]string{}}
	k.ask = func(ctx context.Context, command ...string) ([]byte, error) {
		answer, err := c.ask(ctx, command...)
		if command[1] == "purge-new" {
			err = errors.New("the response is lost")
		}
		return answer, err
	}
	file := filepath.Join(t.TempDir(), "data")
	if _, err := k.CreateOSD(t.Context(), file, 8<<30); err == nil || len(c.osds) != 0 {
		t.Errorf("without a response: %v, and Ceph lists %v", err, c.osds)
	}
	t.Setenv("BROKEN", "")
	if _, err := k.CreateOSD(t.Context(), file, 8<<30); err != nil || len(k.listPartial()) != 0 {
		t.Errorf("second attempt: %v, and %v remains", err, k.listPartial())
	}
}

func TestOSDIsUpWhenCephReportsIt(t *testing.T) {
	answer := []byte(`{"osds":[{"osd":0,"up":1},{"osd":1,"up":0}]}`)
	if !isUp(answer, 0) || isUp(answer, 1) || isUp(answer, 2) {
		t.Error("read wrongly")
	}
}

func TestSystemdUnitsMatchCeph(t *testing.T) {
	if got := (Daemon{"osd", "3"}).unit(); got != "ceph-osd@3.service" {
		t.Error(got)
	}
}
