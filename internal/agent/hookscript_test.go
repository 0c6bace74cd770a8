package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// script gives guest 100 a hookscript that notes its phases; a phase named in fails ends with status 3.
func (n *node) script(fails string) (dir string, phases func() []string) {
	n.t.Helper()
	dir = n.storage("local", "")
	must(n.t, os.MkdirAll(filepath.Join(dir, "snippets"), 0o755))
	notes := filepath.Join(dir, "notes")
	text := fmt.Sprintf("#!/bin/sh\necho \"$1 $2\" >>%s\necho \"this is $2\"\n[ \"$2\" != \"%s\" ] || exit 3\n", notes, fails)
	must(n.t, os.WriteFile(filepath.Join(dir, "snippets", "hook.sh"), []byte(text), 0o755))
	n.put(model.GuestConfigKey("n1", 100), "memory: 32\nhookscript: local:snippets/hook.sh\n")
	return filepath.Join(dir, "snippets"), func() []string {
		data, _ := os.ReadFile(notes)
		_ = os.Remove(notes)
		return strings.Split(strings.TrimSpace(string(data)), "\n")
	}
}

func TestTheHookscriptRunsAroundAGuestsLife(t *testing.T) {
	n, _, _ := startNode(t)
	_, phases := n.script("pre-stop") // which keeps no guest
	var log []string
	err := n.m.starter.start(t.Context(), startRequest{id: 100, log: func(f string, args ...any) { log = append(log, fmt.Sprintf(f, args...)) }})
	if err == nil || !strings.Contains(err.Error(), "out of luck") {
		t.Error(err)
	}
	if diff := cmp.Diff([]string{"100 pre-start"}, phases()); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"pre-start: local:snippets/hook.sh", "pre-start: this is pre-start"}, log[:min(2, len(log))]); diff != "" {
		t.Error(diff)
	}
	n.machineOf(true)
	must(t, n.run(n.m.roles.Power.Stop(t.Context(), 100, api.PowerRequest{})))
	if diff := cmp.Diff([]string{"100 pre-stop", "100 post-stop"}, phases()); diff != "" {
		t.Error(diff)
	}
}

func TestAScriptWhoseStorageHangsKeepsNoGuestFromItsEnd(t *testing.T) {
	n, _, _ := startNode(t)
	n.script("")
	hangs := make(chan struct{})
	defer close(hangs)
	looks := make(chan struct{}, 2)
	n.m.hooks.usable = func(string) error {
		looks <- struct{}{}
		<-hangs
		return nil
	}
	n.machineOf(true)
	must(t, n.run(n.m.roles.Power.Stop(t.Context(), 100, api.PowerRequest{})))
	if len(looks) != 1 {
		t.Errorf("the script was looked for %d times, though its storage had not answered the first time", len(looks))
	}
}

func TestAHookscriptCanRefuseAStart(t *testing.T) {
	n, _, d := startNode(t)
	n.script("pre-start")
	err := n.start(100)
	if err == nil || !strings.Contains(err.Error(), "the guest is not started: hookscript local:snippets/hook.sh, pre-start: ") || !strings.Contains(err.Error(), "exit status 3") {
		t.Error(err)
	}
	if lines := d.take(); len(lines) > 0 {
		t.Errorf("all the same: %v", lines)
	}
}

func TestAHookscriptThatCannotRunIsNamed(t *testing.T) {
	n, _, _ := startNode(t)
	dir, _ := n.script("")
	must(t, os.WriteFile(filepath.Join(dir, "text"), nil, 0o644))
	for volume, want := range map[string]string{
		"local:snippets/none": "script '" + dir + "/none' does not exist",
		"local:snippets/text": "script '" + dir + "/text' is not executable: chmod +x does that",
		"local:iso/hook.sh":   "hookscript: local:iso/hook.sh is not in the snippets of a storage: write storage:snippets/name",
		"other:snippets/x":    "storage 'other' does not exist",
	} {
		n.put(model.GuestConfigKey("n1", 100), "hookscript: "+volume+"\n")
		if err := n.start(100); err == nil || !strings.HasSuffix(err.Error(), ", pre-start: "+want) {
			t.Errorf("%s: %v", volume, err)
		}
	}
}
