package configfiles_test

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestFirewallEditsAreValidatedLikeFiles(t *testing.T) {
	n := agenttest.NewNode(t)
	firewalls := n.Member.Backend.Firewalls
	edit := func(id model.VMID, digest string, f func(*firewall.File) error) error {
		return firewalls.EditFirewall(t.Context(), firewall.Owner{VMID: id}, digest, f)
	}
	testutil.Must(t, edit(0, "", func(f *firewall.File) error { return f.AddGroup(firewall.Group{Name: "web"}) }))
	rule := func(action string) func(f *firewall.File) error {
		return func(f *firewall.File) error {
			f.Rules = append(f.Rules, firewall.Rule{Type: "group", Action: action})
			return nil
		}
	}
	testutil.Must(t, edit(100, "", rule("web")))
	if got := n.Get(state.GuestFirewallKey(100)); got != "[RULES]\n\nGROUP web\n\n" {
		t.Errorf("the file is %q", got)
	}
	for _, c := range []struct {
		what string
		err  error
		want error
	}{
		{"a group that does not exist", edit(100, "", rule("db")), model.ErrInvalid},
		{"another digest", edit(100, strings.Repeat("0", 40), rule("web")), model.ErrConflict},
		{
			"removal of a group that a guest uses", edit(0, "", func(f *firewall.File) error {
				f.Groups = nil
				return nil
			}), model.ErrBusy,
		},
	} {
		if !errors.Is(c.err, c.want) {
			t.Errorf("%s: %v", c.what, c.err)
		}
	}
	f, digest, err := firewalls.Firewall(firewall.Owner{VMID: 100})
	if err != nil || len(f.Rules) != 1 || edit(100, digest, rule("web")) != nil {
		t.Errorf("read %+v: %v", f, err)
	}
}
