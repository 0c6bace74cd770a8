package haadmin_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestNotesAreStoredAsCommentsAndDisplayOptionsAreValidated(t *testing.T) {
	n := agenttest.NewAPINode(t)
	o, notes := n.Member.Backend.Options, "Rack 4\n\nha: café"
	testutil.Must(t, o.SetOptions(t.Context(), set("description", notes, "tag-style", "color-map=prod:c92a2a")))
	if got := n.Get(state.DatacenterKey); got != "#Rack 4\n#\n#ha%3A caf%C3%A9\ntag-style: color-map=prod:c92a2a\n" {
		t.Error(got)
	}
	testutil.Eventually(t, "the records are read back", func() bool {
		values, _, _ := o.Options(t.Context())
		return values["description"] == notes
	})
	testutil.Must(t, o.SetOptions(t.Context(), api.Edit{Delete: []string{"description", "tag-style"}}))
	if got := n.Get(state.DatacenterKey); got != "" {
		t.Error(got)
	}
	for _, c := range [][2]string{
		{"keyboard", "xx"}, {"console", "vv"}, {"tag-style", "shape=full"}, {"tag-style", "color-map=a:red"},
	} {
		wantInvalid(t, o.SetOptions(t.Context(), set(c[0], c[1])), c[0], 0)
	}
}

func TestTheClusterKeyboardAppliesToGuestsWithoutTheirOwn(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Put(state.DatacenterKey, "keyboard: de\n")
	for text, want := range map[string]string{"vga: std\n": "de", "keyboard: fr\n": "fr", "vga: none\n": ""} {
		conf := testutil.Value(pveconf.ParseGuest([]byte(text)))(t)
		spec := testutil.Value(n.Member.Runtime.Spec(t.Context(), 100, conf, storages.Set{}))(t)
		if spec.Keyboard != want {
			t.Errorf("%q has the layout %q, want %q", text, spec.Keyboard, want)
		}
	}
}
