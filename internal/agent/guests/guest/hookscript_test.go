package guest_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// script gives guest 100 a hook script that logs its phases. The phase named in fails exits with status 3.
func script(n *agenttest.Node, fails string) (dir string, phases func() []string) {
	n.T.Helper()
	dir = n.Storage("local", "")
	testutil.Must(n.T, os.MkdirAll(filepath.Join(dir, "snippets"), 0o755))
	notes := filepath.Join(dir, "notes")
	text := fmt.Sprintf("#!/bin/sh\necho \"$1 $2\" >>%s\necho \"this is $2\"\n[ \"$2\" != \"%s\" ] || exit 3\n",
		notes, fails)
	testutil.Must(n.T, os.WriteFile(filepath.Join(dir, "snippets", "hook.sh"), []byte(text), 0o755))
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nhookscript: local:snippets/hook.sh\n")
	return filepath.Join(dir, "snippets"), func() []string {
		data, _ := os.ReadFile(notes)
		_ = os.Remove(notes)
		return strings.Split(strings.TrimSpace(string(data)), "\n")
	}
}

func TestHookscriptRunsInEachPhase(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, _ := agenttest.NewStartNode(t)
	_, phases := script(n, "pre-stop") // does not prevent the stop
	var log []string
	err := n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 100, Log: func(f string, args ...any) {
		log = append(log, fmt.Sprintf(f, args...))
	}})
	if err == nil || !strings.Contains(err.Error(), "out of luck") {
		t.Error(err)
	}
	if diff := cmp.Diff([]string{"100 pre-start"}, phases()); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"pre-start: local:snippets/hook.sh", "pre-start: this is pre-start"},
		log[:min(2, len(log))]); diff != "" {
		t.Error(diff)
	}
	n.FakeVM(true)
	testutil.Must(t, n.Run(n.Member.Backend.Power.Stop(t.Context(), 100, api.PowerRequest{})))
	if diff := cmp.Diff([]string{"100 pre-stop", "100 post-stop"}, phases()); diff != "" {
		t.Error(diff)
	}
}

func TestHungScriptStorageDoesNotBlockStop(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	script(n, "")
	hangs := make(chan struct{})
	defer close(hangs)
	lookups := make(chan struct{}, 2)
	n.Member.Hooks.CheckFile = func(string) error {
		lookups <- struct{}{}
		<-hangs
		return nil
	}
	n.FakeVM(true)
	testutil.Must(t, n.Run(n.Member.Backend.Power.Stop(t.Context(), 100, api.PowerRequest{})))
	if len(lookups) != 1 {
		t.Errorf("the script was looked up %d times, although its storage did not respond the first time", len(lookups))
	}
}

func TestAHookscriptCanRefuseAStart(t *testing.T) {
	n, _, d := agenttest.NewStartNode(t)
	script(n, "pre-start")
	err := n.Start(100)
	if err == nil ||
		!strings.Contains(err.Error(), "the guest was not started: hookscript local:snippets/hook.sh, pre-start: ") ||
		!strings.Contains(err.Error(), "exit status 3") {
		t.Error(err)
	}
	if lines := d.Take(); len(lines) > 0 {
		t.Errorf("unexpected calls: %v", lines)
	}
}

func TestHookscriptThatCannotRunReportsWhy(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	dir, _ := script(n, "")
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "text"), nil, 0o644))
	for volume, want := range map[string]string{
		"local:snippets/none": "script '" + dir + "/none' does not exist",
		"local:snippets/text": "script '" + dir + "/text' is not executable; run chmod +x on it",
		"local:iso/hook.sh":   "hookscript: local:iso/hook.sh is not a snippet volume; use storage:snippets/name",
		"other:snippets/x":    "storage 'other' does not exist",
	} {
		n.Put(model.GuestConfigKey("n1", 100), "hookscript: "+volume+"\n")
		if err := n.Start(100); err == nil || !strings.HasSuffix(err.Error(), ", pre-start: "+want) {
			t.Errorf("%s: %v", volume, err)
		}
	}
}

// The test writes in the script's place, because it has no configuration mount.
func TestTheFileCanBeWrittenWhileAHookscriptOfAStartRuns(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	script(n, "")
	key := model.GuestConfigKey("n1", 100)
	appendLine := func(line string) error {
		_, err := n.Member.ConfigFiles.Put(t.Context(), strings.TrimPrefix(key, model.ConfigPrefix),
			[]byte(n.Get(key)+line), configfs.Any)
		return err
	}
	const migration = guest.LockMigration + "n2"
	for i, holder := range []string{
		"start", "HA: start", "create", "restore", "failover", migration, guest.LockBackup,
	} {
		unlock := testutil.Value(n.Member.Tasks.Locks.TryLock(100, holder))(t)
		line, conf := fmt.Sprintf("cores: %d\n", i+2), testutil.Value(n.Member.Guests.Own(100))(t).Config
		var during error
		testutil.Must(t, n.Member.Hooks.Run(t.Context(), 100, conf, guest.PreStart, func(format string, args ...any) {
			if strings.Contains(fmt.Sprintf(format, args...), "this is") {
				during = appendLine(line)
			}
		}))
		if want := holder != migration && holder != guest.LockBackup; (during == nil) != want ||
			strings.Contains(n.Get(key), line) != want {
			t.Errorf("%s: %v, and the file has\n%s", holder, during, n.Get(key))
		}
		testutil.WantErrorWith(t, appendLine("onboot: 1\n"), model.ErrBusy, holder)
		unlock()
	}
}
