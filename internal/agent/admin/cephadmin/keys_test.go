package cephadmin

import (
	"context"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestNodeKeyGrantsAccessOnlyToItsPools(t *testing.T) {
	all, err := pveconf.ParseStorages([]byte(`rbd: vms
	pool vms
	username sauh.nodes

rbd: more
	pool vms
	namespace two
	username sauh.nodes

rbd: second
	pool second
	username sauh.nodes
	nodes n2

rbd: old
	pool old
	username sauh-old

rbd: foreign
	pool foreign
	username sauh.nodes
	monhost 10.0.0.1
`))
	testutil.Must(t, err)
	both := []string{"profile rbd pool=vms", "profile rbd pool=vms namespace=two"}
	for node, want := range map[string][]string{
		"n1": both, "n2": append(slices.Clone(both), "profile rbd pool=second"),
	} {
		if got := nodeCaps(all, node); !slices.Equal(got, want) {
			t.Errorf("%s has the capabilities %q, want %q", node, got, want)
		}
	}
	users := map[string]string{
		"vms": "sauh.node.n1", "more": "sauh.node.n1", "second": "sauh.node.n1", "old": "sauh-old",
		"foreign": "sauh.nodes",
	}
	for _, s := range all {
		if got := storages.CephUser(s, "n1"); got != users[s.ID] {
			t.Errorf("n1 opens %s as %s, want %s", s.ID, got, users[s.ID])
		}
	}
}

func TestNodeCapsOnlyGrowWhileAgentRuns(t *testing.T) {
	var k nodeKeys
	for _, x := range []struct {
		ceph, more, want string
		lacks            bool
	}{
		{"a", "", "", false},
		{"a", "vms", "vms", true},
		{"a", "second", "second vms", true}, // a storage that is being added
		{"a", "vms", "second vms", false},
		{"b", "vms", "vms", true}, // another Ceph cluster has no such user
	} {
		all, lacks := k.mergeCaps(x.ceph, strings.Fields(x.more))
		if got := strings.Join(all, " "); got != x.want || lacks != x.lacks {
			t.Errorf("adding %q in %s: %q, %v, want %q, %v", x.more, x.ceph, got, lacks, x.want, x.lacks)
		}
		k.fsid, k.caps = x.ceph, all
	}
}

// fakeAuth fakes Ceph's user database.
type fakeAuth map[string]string

func (f fakeAuth) run(_ context.Context, command ...string) ([]byte, error) {
	switch command[1] {
	case "get-or-create":
		return []byte(`[{"entity":"` + command[2] + `","key":"AQ==","caps":{}}]`), nil
	case "caps":
		f[command[2]] = strings.Join(command[3:], "; ")
	case "rm":
		delete(f, command[2])
	case "ls":
		var all []string
		for user := range f {
			all = append(all, `{"entity":"`+user+`"}`)
		}
		return []byte(`{"auth_dump":[` + strings.Join(all, ",") + `]}`), nil
	}
	return nil, nil
}

func TestKeyOfRemovedNodeIsRevoked(t *testing.T) {
	f := fakeAuth{"client.admin": "", "client.sauh-vms": "", "osd.0": ""}
	for _, node := range []string{"n1", "n2", "n3"} {
		keyring, err := ensureUser(t.Context(), f.run, "sauh.node."+node, "profile rbd pool=vms")
		if want := "[client.sauh.node." + node + "]\n\tkey = AQ==\n"; err != nil || string(keyring) != want {
			t.Errorf("%q, %v, want %q", keyring, err, want)
		}
	}
	if got, want := f["client.sauh.node.n3"],
		"mon; profile rbd; osd; profile rbd pool=vms; mgr; profile rbd pool=vms"; got != want {
		t.Errorf("got the capabilities %q, want %q", got, want)
	}
	for _, owner := range []string{"sauh.node.n1", "sauh.node.n2", "admin"} {
		f["client.sauh.disk.1a2b."+owner] = ""
	}
	gone, err := removeFormerUsers(t.Context(), f.run, func(context.Context) ([]string, error) {
		f["client.sauh.node.n4"] = "" // n4 is joining concurrently
		return []string{"n1", "n3", "n4"}, nil
	})
	slices.Sort(gone)
	if err != nil || !slices.Equal(gone, []string{"client.sauh.disk.1a2b.sauh.node.n2", "client.sauh.node.n2"}) ||
		len(f) != 8 {
		t.Errorf("removed %q, remaining %v: %v", gone, f, err)
	}
}
