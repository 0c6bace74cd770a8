package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestDeletingAnISOImageInUseAsksOnATerminal(t *testing.T) {
	for _, c := range []struct {
		flags, typed string
		deletions    int
	}{{"", "no\n", 0}, {"", "yes\n", 1}, {"--yes", "", 1}} {
		n := demotest.New(t)
		n.AddFile("nas/template/iso/a.iso", 1<<20)
		n.Put(model.GuestConfigKey("n1", 100), "name: web\nide2: nas:iso/a.iso,media=cdrom\n")
		m, _, errOut := newProgram(t, server.New(n.Backend, server.Options{}), 0)
		master, slave := ptytest.Open(t)
		testutil.Value(master.WriteString(c.typed))(t)
		m.Env.Stdin = slave
		status := m.Run(t.Context(), strings.Fields("storage free nas:iso/a.iso "+c.flags))
		_, err := os.Stat(filepath.Join(n.Dir, "nas/template/iso/a.iso"))
		if status != 1-c.deletions || (err != nil) != (c.deletions == 1) ||
			!strings.Contains(errOut.String(), "guest 100 (web)") {
			t.Errorf("%+v: status %d, %v, %q", c, status, err, errOut)
		}
	}
}
