package qemu

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// fakeCPUCgroup returns a directory that looks like a cgroup with the cpu controller.
func fakeCPUCgroup(t *testing.T, weight string) sys.Cgroup {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cpu.weight"), []byte(weight+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := sys.Cgroup(dir).SetMark("sauh.test", nil); err != nil {
		t.Skipf("needs root and a file system with extended attributes: %v", err)
	}
	return sys.Cgroup(dir)
}

func TestWeightIsRestoredAfterTwoChanges(t *testing.T) {
	group := fakeCPUCgroup(t, "250")
	for _, step := range []struct{ set, want int }{
		{0, 250}, // never changed: stays
		{10000, 10000},
		{1, 1},
		{0, 250},
		{0, 250},
	} {
		if err := setWeight(group, step.set); err != nil {
			t.Fatal(err)
		}
		if got, err := group.Weight(); got != step.want || err != nil {
			t.Errorf("after %d: weight %d, %v, want %d", step.set, got, err, step.want)
		}
	}
}

func TestSetWeightIgnoresCgroupWithoutCPUController(t *testing.T) {
	if err := setWeight(sys.Cgroup(t.TempDir()), 10000); err != nil {
		t.Errorf("without the cpu controller: %v", err)
	}
}

func TestWeightChangeOutlastsTemporaryPriority(t *testing.T) {
	group := fakeCPUCgroup(t, "100")
	if err := os.WriteFile(filepath.Join(string(group), "cpu.max"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		do   func() error
		want int
	}{
		{func() error { return setWeight(group, 10000) }, 10000},
		{func() error { return shareCPU(group, 1, 300) }, 10000},
		{func() error { return setWeight(group, 0) }, 300},
		{func() error { return shareCPU(group, 1, 0) }, 100},
	} {
		if err := step.do(); err != nil {
			t.Fatal(err)
		}
		if got, err := group.Weight(); got != step.want || err != nil {
			t.Errorf("weight %d, %v, want %d", got, err, step.want)
		}
	}
}

func TestProbeDoesNotInheritAgentPriority(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\nread -r pid _ _ _ _ session _ </proc/$$/stat\necho $pid $session >" + dir + "/seen\n"
	if err := os.WriteFile(filepath.Join(dir, Binary), []byte(script), 0o700); err != nil { //nolint:gosec // a program
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	_ = probeGuest{dir}.boot(t.Context(), TCG, time.Minute, nil)
	seen, err := os.ReadFile(filepath.Join(dir, "seen"))
	if err != nil {
		t.Fatal(err)
	}
	if pid, session, _ := strings.Cut(strings.TrimSpace(string(seen)), " "); pid == "" || pid != session {
		t.Errorf("process %s is in session %s and shares its CPU weight", pid, session)
	}
}
