package testutil

import (
	"context"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/core/qemubug"
)

// NeedQEMU skips a test that runs QEMU or its storage daemon, unless the PATH has a version on which guests start.
func NeedQEMU(t testing.TB) {
	t.Helper()
	if err := checkQEMU(); err != nil {
		t.Skip("needs a supported QEMU: ", err)
	}
}

//nolint:gochecknoglobals // one answer per test binary
var checkQEMU = sync.OnceValue(func() error {
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		return err
	}
	out, err := exec.CommandContext(context.Background(), "qemu-storage-daemon", "--version").Output()
	if err != nil {
		return err
	}
	_, version, _ := strings.Cut(string(out), " version ")
	return qemubug.Parse(version).Check()
})
