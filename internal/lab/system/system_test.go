package system

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// newHost gives the test's thread an empty /var with a small system in it. Each file contains the name of its owner.
func newHost(t *testing.T, hostFiles ...string) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs the privilege to mount")
	}
	runtime.LockOSThread() // the thread ends with the test
	testutil.Must(t, unix.Unshare(unix.CLONE_NEWNS))
	testutil.Must(t, sys.PrivateMounts())
	testutil.Must(t, sys.Mount{Source: "var", Target: "/var", Type: "tmpfs"}.Do())
	for owner, files := range map[string][]string{
		"host":   hostFiles,
		"system": {Dir + "/boot/a", Dir + "/etc/passwd", Dir + "/usr/bin/qemu", Dir + "/var/lib/dpkg/status"},
	} {
		for _, file := range files {
			testutil.Must(t, os.MkdirAll(filepath.Dir(file), 0o755))
			testutil.Must(t, os.WriteFile(file, []byte(owner), 0o644))
		}
	}
}

func TestOnlyHomeLabAndGivenPathsAreMountedFromHost(t *testing.T) {
	t.Setenv("HOME", "/var/home/ann")
	newHost(t, "/var/lib/dpkg/status", "/var/home/ann/key", "/var/images/guest.img", "/var/lib/sauh-lab/room/log")
	hostVar := testutil.Value(os.OpenRoot("/var"))(t)
	defer hostVar.Close()
	paths := []string{"/var/images/guest.img", "/var/lib/reports/new"}
	testutil.Must(t, sys.MountAll(testutil.Value(planMounts(paths))(t)))
	for file, want := range map[string]string{
		"/etc/passwd": "system", "/usr/bin/qemu": "system", "/var/lib/dpkg/status": "system",
		"/var/home/ann/key": "host", "/var/images/guest.img": "host", "/var/lib/sauh-lab/room/log": "host",
	} {
		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("%s is %q, %v; want the %s's", file, got, err, want)
		}
	}
	testutil.Must(t, os.WriteFile("/var/lib/reports/new/report.html", nil, 0o644))
	if _, err := hostVar.Stat("lib/reports/new/report.html"); err != nil {
		t.Errorf("the output has not reached the host: %v", err)
	}
}

func TestHostMountOverSystemDirectoryIsRejected(t *testing.T) {
	newHost(t)
	if _, err := planMounts([]string{"/var/lib"}); err == nil ||
		!strings.Contains(err.Error(), "has its own /var/lib") {
		t.Errorf("got %v, want a refusal", err)
	}
}
