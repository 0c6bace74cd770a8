package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// runWithInput runs a command, and returns its status and standard error. Unless typed is "-", it runs on a terminal.
func runWithInput(t *testing.T, b server.Backend, line, typed string) (status int, stderr string) {
	m, _, errOut := newProgram(t, server.New(b, server.Options{}), 0)
	if m.Env.Stdin = strings.NewReader("no\n"); typed != "-" {
		master, slave := ptytest.Open(t)
		testutil.Value(master.WriteString(typed + "\n"))(t)
		m.Env.Stdin = slave
	}
	return m.Run(t.Context(), strings.Fields(line)), errOut.String()
}

// answers lists flags and typed input, and whether the command then deletes.
var answers = []struct {
	flags, typed string
	deletes      bool
}{{"", "no", false}, {"", "", false}, {"", "yes", true}, {" --yes", "no", true}, {"", "-", true}}

func TestDestroyPromptNamesWhatIsDeleted(t *testing.T) {
	n, key := demotest.New(t), model.CT.ConfigKey("n1", 240)
	const question = `Destroying guest 240 (shop) deletes:
  - its disks and snapshots
  - its membership in pool web
  - backup job own (which has no other guest)
  - its HA resource
Destroy guest 240 (shop)? (yes/no): `
	for _, a := range answers {
		n.Put(key, "hostname: shop\n")
		n.Put(state.UserCfgKey, "pool:web::240::\n")
		n.Put(backupjobs.JobsKey, "vzdump: own\n\tschedule 2060-01-01\n\tvmid 240\n")
		n.Put(state.HAResourcesKey, "ct: 240\n\tstate stopped\n")
		if _, stderr := runWithInput(t, n.Backend, "ct destroy 240", "no"); !strings.Contains(stderr,
			"web\nOnly --purge") {
			t.Errorf("without --purge: %s", stderr)
		}
		status, stderr := runWithInput(t, n.Backend, "ct destroy 240 --purge"+a.flags, a.typed)
		prompts := a.flags == "" && a.typed != "-"
		if (status == 0) != a.deletes || (n.Get(key) == "") != a.deletes ||
			strings.HasPrefix(stderr, question) != prompts {
			t.Errorf("%+v: status %d, %s", a, status, stderr)
		}
	}
}

func TestDeletingABackupAsksOnATerminal(t *testing.T) {
	n := demotest.New(t)
	const volume = "nas:backup/" + demotest.MiddleOf100
	for _, line := range []string{
		"backup remove " + volume, "storage free " + volume, "backup prune 100 --storage nas --keep-last 1",
	} {
		for _, a := range answers {
			n.AddBackups()
			status, stderr := runWithInput(t, n.Backend, line+a.flags, a.typed)
			_, err := os.Stat(filepath.Join(n.Dir, "nas", "dump", demotest.MiddleOf100))
			prompts := a.flags == "" && a.typed != "-"
			if (status == 0) != a.deletes || (err != nil) != a.deletes ||
				strings.Contains(stderr, "(yes/no)") != prompts {
				t.Errorf("%s, %+v: status %d, %s", line, a, status, stderr)
			}
		}
	}
}
