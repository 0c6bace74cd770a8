package sdnadmin_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/sdnadmin"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// newCluster has three nodes, of which n3 is offline.
func newCluster(t *testing.T) (*agenttest.Node, *sdnadmin.Service) {
	n := agenttest.NewAPINode(t)
	s := n.Member.SDN
	s.Online = func(node string) bool { return node != "n3" }
	s.Interfaces = func(_ context.Context, node string) ([]api.Interface, error) {
		return []api.Interface{
			{Name: "eno" + node, Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}},
		}, nil
	}
	return n, s
}

func create(t *testing.T, s *sdnadmin.Service, name, subnet string) error {
	prefix, _ := netip.ParsePrefix(subnet)
	_, err := s.CreateNetwork(t.Context(), api.NetworkRequest{Name: name, Subnet: prefix})
	return err
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func TestConcurrentRequestsShareNoSubnetOrTag(t *testing.T) {
	n, local := newCluster(t)
	other := sdnadmin.New(local.Deps)
	other.Store = n.Other
	const each = 8
	var wg sync.WaitGroup
	errs := make([]error, each)
	for i := range each {
		s := []*sdnadmin.Service{local, other}[i%2]
		wg.Go(func() {
			if err := create(t, s, fmt.Sprint("auto", i), ""); err != nil {
				t.Error(err)
			}
		})
		wg.Go(func() { errs[i] = create(t, s, fmt.Sprint("rival", i), fmt.Sprint("10.50.0.0/", 16+i)) })
	}
	wg.Wait()
	refused := slices.DeleteFunc(errs, func(err error) bool { return !errors.Is(err, model.ErrInvalid) })
	if len(refused) != each-1 {
		t.Errorf("refused %v, want all but one", refused)
	}
	subnets, tags := map[string]bool{}, map[int]bool{}
	for _, network := range local.Networks() {
		subnets[network.Subnet], tags[network.Tag] = true, true
	}
	if len(subnets) != each+1 || len(tags) != each+1 {
		t.Errorf("subnets %v, tags %v", subnets, tags)
	}
}

func TestNewNetworkMustNotConflictWithAnyNode(t *testing.T) {
	n, s := newCluster(t)
	wantError(t, create(t, s, "enon2", ""), "node n2 already has an interface")
	wantError(t, create(t, s, "office", "192.0.2.128/25"), "overlaps 192.0.2.0/24")
	n.Put(model.NodePrefix+"n3", string(state.MustJSON(model.Node{Name: "n3", ID: 3, Mgmt: "10.7.0.3"})))
	wantError(t, create(t, s, "office", "10.7.0.0/24"), "of node n3")
	n.Put(state.StorageCfgKey, "nfs: far\n\tserver 10.100.0.9\n\texport /far\n\tpath /mnt/far\n")
	wantError(t, create(t, s, "office", "10.100.0.0/24"), "where the nodes reach storage")
	if left := n.Get(sdn.AppliedKey) + n.Get(model.ConfigPrefix+sdn.ZoneKind.File()); left != "" {
		t.Errorf("left %q", left)
	}
}

func TestDeletingANetworkNamesItsGuestsAndRevokesItsPermissions(t *testing.T) {
	n, s := newCluster(t)
	testutil.Must(t, create(t, s, "office", ""))
	users := state.UserCfgKey
	n.Put(users, "user:joe@pve:1:\nacl:1:/sdn/zones/office/office:joe@pve:PVESDNUser:\n"+
		"acl:1:/sdn/zones/office2:joe@pve:PVESDNUser:\n")
	vm, ct := model.GuestConfigKey("n2", 100), model.CT.ConfigKey("n3", 101)
	n.Put(vm, "memory: 64\n\n[PENDING]\nnet0: virtio=BC:24:11:00:00:01,bridge=office\n")
	n.Put(ct, "net0: name=eth0,bridge=office,ip=dhcp\n")
	wantError(t, s.DeleteNetwork(t.Context(), "office"), "in use by guest 100, guest 101")
	n.Delete(vm)
	n.Delete(ct)
	testutil.Must(t, s.DeleteNetwork(t.Context(), "office"))
	if got := n.Get(users); strings.Contains(got, "/office/") || !strings.Contains(got, "/office2") ||
		len(s.Networks()) != 0 {
		t.Errorf("user.cfg is %q, networks are %v", got, s.Networks())
	}
}

func TestSDNFilesTakeEffectOnApplyAndTaskReportsNodeStatus(t *testing.T) {
	n, s := newCluster(t)
	write := func(k sdn.Kind, text string) error {
		_, err := n.Member.ConfigFiles.Put(t.Context(), k.File(), []byte(text), configfs.Any)
		return err
	}
	testutil.Must(t, write(sdn.VNetKind, "\ufeffvnet: dmz\r\n  Zone lan\r\n  tag 20"))
	warnings := n.Member.ConfigFiles.Warnings(sdn.VNetKind.File())
	if len(warnings) != 1 || !strings.Contains(warnings[0], "zone lan does not exist") {
		t.Errorf("warnings: %q", warnings)
	}
	_, err := s.ApplySDN(t.Context(), "", true)
	wantError(t, err, "zone lan does not exist")
	wantError(t, write(sdn.ZoneKind, "qinq: lan\n"), "line 1: type: Sauh has no qinq zones")
	testutil.Must(t, write(sdn.ZoneKind, "vlan: lan\n\tbridge vmbr9\n"))
	if len(s.Networks()) != 0 {
		t.Fatal("the files are in force before they are applied")
	}

	upid := testutil.Value(s.ApplySDN(t.Context(), "", true))(t)
	states := func() (out string) {
		for _, on := range s.Networks()[0].Nodes {
			out += on.Status + " "
		}
		return out
	}
	if got := states(); got != "pending pending offline " {
		t.Errorf("before the nodes report: %s", got)
	}
	applied, _ := n.Member.Cache.Snapshot().Get(sdn.AppliedKey)
	status := sdn.Status{Revision: applied.ModRevision}
	n.Put(sdn.StatusPrefix+"n2", string(state.MustJSON(status)))
	status.Problems = map[string]string{"dmz": "no bridge vmbr9"}
	n.Put(sdn.StatusPrefix+"n1", string(state.MustJSON(status)))
	wantError(t, n.Run(upid, nil), "everywhere: n1: network dmz: no bridge vmbr9")
	if got := states(); got != "error available offline " ||
		!slices.Equal(s.Failures(), []string{"network dmz: no bridge vmbr9"}) {
		t.Errorf("states %s, failures %q", got, s.Failures())
	}
}

func TestSDNLockRejectsChangesWithoutToken(t *testing.T) {
	_, s := newCluster(t)
	token := testutil.Value(s.LockSDN(t.Context(), false))(t)
	add := func(f *sdn.Files) error { return f.Add(sdn.ZoneKind, "simple", "z1", nil) }
	_, lockErr := s.LockSDN(t.Context(), true)
	_, applyErr := s.ApplySDN(t.Context(), "", true)
	for _, err := range []error{
		lockErr, applyErr, create(t, s, "office", ""), s.EditSDN(t.Context(), "other", sdn.ZoneKind, "z1", add),
		s.RollBackSDN(t.Context(), "", true), s.UnlockSDN(t.Context(), "", false),
	} {
		wantError(t, err, "invalid lock token")
	}
	testutil.Must(t, s.EditSDN(t.Context(), token, sdn.ZoneKind, "z1", add))
	testutil.Must(t, s.RollBackSDN(t.Context(), token, true))
	if st := testutil.Value(s.SDNState())(t); st.Lock != "" || st.Pending != (sdn.Files{}) {
		t.Errorf("after the rollback: %+v", st)
	}
}

func TestPortForwardAddressIsOnANodeReachingTheNetwork(t *testing.T) {
	n, s := newCluster(t)
	n.Put(sdn.AppliedKey, string(state.MustJSON(sdn.Applied{Networks: []sdn.Network{
		{Name: "far", Type: sdn.VXLAN, Nodes: []string{"n2"}},
		{Name: "local", Type: sdn.Simple},
		{Name: "wide", Type: sdn.VXLAN},
	}})))
	n.Put(model.GuestConfigKey("n2", 100), "memory: 64\n")
	for network, want := range map[string]string{"wide": "10.0.0.1", "local": "10.0.0.2", "far": "10.0.0.2"} {
		if got := s.ForwardAddress(sdn.Forward{VMID: 100, Network: network}); got != want {
			t.Errorf("%s: got %s, want %s", network, got, want)
		}
	}
	set := func(address string) error {
		return n.Member.Backend.Options.SetOptions(t.Context(),
			api.Edit{Set: map[string]string{"forward-address": address}})
	}
	wantError(t, set("https://cloud.example"), "omit any scheme")
	testutil.Must(t, set("cloud.example"))
	n.Sync()
	if got := s.ForwardAddress(sdn.Forward{VMID: 100, Network: "local"}); got != "cloud.example" {
		t.Errorf("got %s", got)
	}
}
