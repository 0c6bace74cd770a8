package cli

import (
	"context"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/testutil"
)

type usedFiles struct{ api.Storages }

func (usedFiles) FileUsers(context.Context, string) ([]api.FileUser, error) {
	return []api.FileUser{{VMID: 100, Name: "web"}}, nil
}

func TestDeletingAnISOImageInUseAsksOnATerminal(t *testing.T) {
	for _, c := range []struct {
		flags, typed string
		deletions    int
	}{{"", "no\n", 0}, {"", "yes\n", 1}, {"--yes", "", 1}} {
		f := apitest.New()
		b := f.Backend()
		b.Storages = usedFiles{b.Storages}
		m, _, errOut := agentOf(t, server.New(b, server.Options{}), 0)
		master, slave := ptytest.Open(t)
		testutil.Value(master.WriteString(c.typed))(t)
		m.Env.Stdin = slave
		status := m.Run(t.Context(), strings.Fields("storage free nas:iso/a.iso "+c.flags))
		if status != 1-c.deletions || len(f.Calls()) != c.deletions || !strings.Contains(errOut.String(), "guest 100 (web)") {
			t.Errorf("%+v: status %d, calls %q, %q", c, status, f.Calls(), errOut)
		}
	}
}
