package nodenetwork_test

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/agent/admin/nodenetwork"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// addressLog records the steps of an address change.
type addressLog struct {
	refusal error
	steps   []string
}

func (l *addressLog) Check(_ context.Context, r api.AddressChange) (model.Node, error) {
	return model.Node{Mgmt: r.Mgmt, Cluster: r.Cluster}, l.refusal
}

func (l *addressLog) Announce(context.Context, model.Node) (func(), error) {
	l.steps = append(l.steps, "announce")
	return func() { l.steps = append(l.steps, "release") }, nil
}

func (l *addressLog) Switch(to model.Node) error {
	l.steps = append(l.steps, "switch "+to.Mgmt+" "+to.Cluster)
	return nil
}

func TestNodeSwitchesToNewAddressOnlyAfterTestingIt(t *testing.T) {
	from := func(address string) func(nodenetwork.Target) bool {
		return func(t nodenetwork.Target) bool { return t.From == netip.MustParseAddr(address) && t.To != t.From }
	}
	for name, c := range map[string]struct {
		address string
		lost    func(nodenetwork.Target) bool
		refusal error
		want    string
	}{
		"it works":               {"10.0.1.11", from("10.0.1.1"), nil, "announce, switch 10.0.1.11 10.0.2.1, release"},
		"it is renumbered first": {"10.7.1.1", from("10.7.1.1"), nil, "announce, switch 10.7.1.1 10.0.2.1, release"},
		"it reaches no node":     {"10.0.1.11", from("10.0.1.11"), nil, "announce, release"},
		"a monitor uses the old": {"10.0.1.11", nil, errors.New("bound"), ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, log := newNode(t), &addressLog{refusal: c.refusal}
			n.Addresses, n.lost = log, c.lost
			n.write("etc/network/interfaces.new", strings.Replace(original, "10.0.1.1", c.address, 1)+"iface vmbr1\n")
			err := n.apply(0)
			kept := strings.Contains(c.want, "switch")
			if got := strings.Join(log.steps, ", "); got != c.want || kept != (err == nil) ||
				kept == (n.saved() == original) {
				t.Errorf("%s: got %q, %v and the file %q, want %q", name, got, err, n.saved(), c.want)
			}
		})
	}
}
