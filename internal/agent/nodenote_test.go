package agent_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestNodeNotesKeepOtherSettings(t *testing.T) {
	n := agenttest.NewNode(t)
	config := n.Member.Backend.NodeConfig
	describe := func(text, digest string) error {
		return config.EditNodeConfig(t.Context(), api.Edit{Set: map[string]string{"description": text}, Digest: digest})
	}
	n.Put(model.ConfigPrefix+"nodes/n1/config", "#old\nwakeonlan: mac=AA:BB:CC:DD:EE:FF\n")
	options, digest, err := config.NodeConfig()
	if testutil.Must(t, err); options["description"] != "old" {
		t.Errorf("the options are %q", options)
	}
	testutil.Must(t, describe("in the cellar\nbehind the door", digest))
	if got, want := n.Get(model.ConfigPrefix+"nodes/n1/config"),
		"#in the cellar\n#behind the door\nwakeonlan: mac=AA:BB:CC:DD:EE:FF\n"; got != want {
		t.Errorf("the file is\n%swant\n%s", got, want)
	}
	testutil.WantError(t, describe("x", digest), model.ErrConflict,
		"detected modified configuration - file changed by other user? Try again.")
	testutil.Must(t, describe("", ""))
	if options, _, err := config.NodeConfig(); err != nil || options["description"] != "" {
		t.Errorf("the options are %q: %v", options, err)
	}
}
