package qemu

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// vhostNode is a node with a given vhost-net region limit.
type vhostNode struct {
	node1
	regions int
}

func (n vhostNode) Host() Host { return Host{VhostRegions: n.regions} }

func TestVhostRequiresEnoughMemoryRegions(t *testing.T) {
	const nic, hotplug = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n", "hotplug: memory\nnuma: 1\nmemory: 1024\n"
	for _, c := range []struct {
		conf           string
		source, target int
		before, after  bool
	}{
		{nic, 64, 64, true, true},
		{nic, 64, 0, true, false},
		{nic, 0, 509, false, false},
		{nic + hotplug, 64, 509, false, false},
		{nic + hotplug, 509, 64, true, false},
		{nic + hotplug, 509, 509, true, true},
	} {
		g, err := pveconf.ParseGuest([]byte("machine: pc-q35-9.2\n" + c.conf))
		testutil.Must(t, err)
		s, err := FromConfig(t.Context(), 100, g, "/run", KVM, vhostNode{regions: c.source})
		testutil.Must(t, err)
		moved, err := Relocate(t.Context(), s, "/run", KVM, vhostNode{regions: c.target})
		testutil.Must(t, err)
		if mentions(Argv(s), "vhost=on") != c.before || mentions(Argv(moved), "vhost=on") != c.after ||
			mentions(s.Notes, "without vhost-net") == c.before {
			t.Errorf("%+v: started with %v, migrated with %v, notes %q",
				c, s.NICParts(s.NICs[0]), moved.NICParts(s.NICs[0]), s.Notes)
		}
	}
}

func TestUSOIsOffUnlessASavedGuestMayUseIt(t *testing.T) {
	s, err := fromText(t, "")
	testutil.Must(t, err)
	resumed, err := s.ForSavedState(t.Context(), "pc-i440fx-9.2+sauh2", "", node1{})
	testutil.Must(t, err)
	old := Spec{Machine: "pc-q35-7.2+sauh2"} // that QEMU may not know the properties
	old.disableUSO()
	if off := usoGlobals()[0]; !slices.Contains(s.Globals, off) || slices.Contains(resumed.Globals, off) ||
		old.Globals != nil {
		t.Errorf("booted with %q, resumed with %q, version 7.2 with %q", s.Globals, resumed.Globals, old.Globals)
	}
}
