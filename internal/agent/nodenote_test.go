package agent_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestANodesNoteLeavesWhatElseItsFileSays(t *testing.T) {
	n := agenttest.NewNode(t)
	notes := n.Member.Backend.Notes
	n.Put(model.ConfigPrefix+"nodes/n1/config", "#old\nwakeonlan: mac=AA:BB:CC:DD:EE:FF\n")
	text, digest, err := notes.NodeNote()
	if testutil.Must(t, err); text != "old" {
		t.Errorf("the note is %q", text)
	}
	testutil.Must(t, notes.SetNodeNote(t.Context(), "in the cellar\nbehind the door", digest))
	if got, want := n.Get(model.ConfigPrefix+"nodes/n1/config"), "#in the cellar\n#behind the door\nwakeonlan: mac=AA:BB:CC:DD:EE:FF\n"; got != want {
		t.Errorf("the file is\n%swant\n%s", got, want)
	}
	testutil.WantError(t, notes.SetNodeNote(t.Context(), "x", digest), model.ErrConflict, "detected modified configuration - file changed by other user? Try again.")
	testutil.Must(t, notes.SetNodeNote(t.Context(), "", ""))
	if text, _, err := notes.NodeNote(); err != nil || text != "" {
		t.Errorf("the note is %q: %v", text, err)
	}
}
