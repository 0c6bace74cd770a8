package testutil

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// Privileged reports whether the process is root with the privileges to mount file systems, configure networks and
// trace processes. Root in an unprivileged container lacks them, or has them only in its user namespace.
func Privileged() bool {
	const needed = 1<<12 | 1<<19 | 1<<21 // CAP_NET_ADMIN, CAP_SYS_PTRACE and CAP_SYS_ADMIN
	// An unreadable file counts as empty.
	ids, _ := os.ReadFile("/proc/self/uid_map")
	status, _ := os.ReadFile("/proc/self/status")
	effective := regexp.MustCompile(`CapEff:\s*(\w+)`).FindSubmatch(status)
	if os.Geteuid() != 0 || effective == nil || !strings.Contains(string(ids), " 4294967295") {
		return false
	}
	capabilities, err := strconv.ParseUint(string(effective[1]), 16, 64)
	return err == nil && capabilities&needed == needed
}

// NeedRoot skips a test that needs user ID 0, for example to open a read-only base image or to start a confined
// program. Root in an unprivileged container is enough.
func NeedRoot(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
}
