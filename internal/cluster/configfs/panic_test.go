package configfs

import (
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

func TestAPanicInARequestEndsTheProcess(t *testing.T) {
	const dirEnv, bug = "SAUH_TEST_PANIC_DIR", "a bug in a handler"
	if dir := os.Getenv(dirEnv); dir != "" {
		p := &fixture{t: t, dir: dir}
		_, err := mount(dir, Config{
			Node: "n1", Local: dir + ".local", Log: slog.Default(), Journal: NewJournal(time.Now()),
			Snapshot: func() Snapshot { panic(bug) },
		})
		must(t, err)
		p.try("ls nodes")
		return
	}
	newFixture(t) // skips without FUSE
	dir := t.TempDir()
	defer sys.ForceUnmount(dir)
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), dirEnv+"="+dir)
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "panic: "+bug) {
		t.Errorf("got %v, want a crash:\n%s", err, out)
	}
}
