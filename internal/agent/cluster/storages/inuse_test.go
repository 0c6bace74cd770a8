package storages_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func addNode(n *agenttest.Node, name string) {
	n.Put(model.NodePrefix+name,
		string(state.MustJSON(model.Node{Name: name, ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
}

// revokingChanges returns changes that each try to make the storage nas unavailable to its guests.
func revokingChanges(t *testing.T, n *agenttest.Node) map[string]func() error {
	set := func(key, value string) func() error {
		return func() error {
			return n.Member.Storages.ChangeStorage(t.Context(), "nas", api.StorageChange{
				Set: map[string]string{key: value},
			})
		}
	}
	return map[string]func() error{
		"remove":   func() error { return n.Member.Storages.RemoveStorage(t.Context(), "nas") },
		"relocate": set("path", t.TempDir()),
		"disable":  set("disable", "1"),
		"restrict": set("nodes", "n3"),
		"write": func() error {
			_, err := n.Member.ConfigFiles.Put(t.Context(), "storage.cfg", nil, configfs.Any)
			return err
		},
	}
}

func writes(txn store.Txn, key string) bool { return len(txn.Then) > 0 && txn.Then[0].Key == key }

func TestStorageCannotBeRemovedDuringDiskCreation(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	for name, operation := range map[string]func(*agenttest.Node) error{
		"creation of guest 101":            func(n *agenttest.Node) error { return n.Create(101, "scsi0", "nas:0.01") },
		"creation of a disk for guest 100": func(n *agenttest.Node) error { return n.Set("", "", "scsi1", "nas:0.01") },
		"move of a disk of guest 100": func(n *agenttest.Node) error {
			return n.Run(n.Member.Disks.MoveDisk(t.Context(), 100, api.MoveDiskRequest{Disk: "scsi0", Storage: "nas"}))
		},
		"clone of guest 100": func(n *agenttest.Node) error {
			return n.Run(n.Member.Disks.Clone(t.Context(), 100, api.CloneRequest{
				NewID: 101, Full: true, Storage: "nas",
			}))
		},
	} {
		n := agenttest.NewNode(t)
		n.Storage("nas", "")
		n.Storage("other", "")
		testutil.Must(t, n.Create(100, "scsi0", "other:0.01"))
		ways, tried := revokingChanges(t, n), false
		n.Store.OnTxn(func(txn store.Txn) error { // just before a guest's configuration names the volume
			for _, op := range txn.Then {
				if _, _, isGuest := model.ParseGuestConfigKey(op.Key); isGuest && !tried &&
					strings.Contains(string(op.Value), "nas:") {
					tried = true
					for way, try := range ways {
						if err := try(); !errors.Is(err, model.ErrBusy) ||
							!strings.Contains(err.Error(), name+" on node n1") {
							t.Errorf("%s during the %s: %v", way, name, err)
						}
					}
				}
			}
			return nil
		})
		testutil.Must(t, operation(n))
		if got := n.Get(model.StorageUsePrefix + "n1"); !tried || got != "[]" {
			t.Errorf("after the %s, the holds are %s; tried: %t", name, got, tried)
		}
	}
}

func TestConcurrentUseOnAnotherNodeBlocksStorageChange(t *testing.T) {
	for _, way := range []string{"remove", "relocate", "disable", "restrict", "write"} {
		n := agenttest.NewNode(t)
		addNode(n, "n2")
		n.Storage("nas", "")
		before := n.Get(state.StorageCfgKey)
		var once sync.Once
		n.Store.OnTxn(func(txn store.Txn) error {
			if writes(txn, state.StorageCfgKey) {
				once.Do(func() {
					agenttest.PutKey(t, n.Other, model.StorageUsePrefix+"n2",
						`[{"storage":"nas","what":"migration of guest 100"}]`)
				})
			}
			return nil
		})
		try := revokingChanges(t, n)[way]
		if err := try(); !errors.Is(err, model.ErrBusy) || n.Get(state.StorageCfgKey) != before {
			t.Errorf("%s: %v", way, err)
		}
		n.Delete(model.NodePrefix + "n2")
		if err := try(); err != nil {
			t.Errorf("%s after the node was removed: %v", way, err)
		}
	}
}

func TestStorageInUseAcceptsHarmlessChanges(t *testing.T) {
	const job, resource = "local: 100-0\n\ttarget n2\n", "vm: 100\n"
	for _, c := range []struct{ key, value, jobs, resources, want string }{
		{key: "nodes", value: "n1"},
		{key: "nodes", value: "n1,n3", resources: resource},
		{key: "disable", value: "1", jobs: job},
		{key: "shared", value: "1"},
		{key: "content", value: "iso"},
		{key: "format", value: "qcow2", resources: resource},
		{key: "nodes", value: "n2", want: "the guest is on n1"},
		{key: "nodes", value: "n1", jobs: job, want: "sauh replication remove 100-0"},
		{key: "shared", value: "1", jobs: job, want: "sauh replication remove 100-0"},
		{key: "shared", value: "1", resources: resource, want: "sauh ha remove 100"},
		{key: "disable", value: "1", resources: resource, want: "sauh ha remove 100"},
	} {
		n := agenttest.NewNode(t)
		n.Storage("nas", "\tnodes n1,n2\n")
		n.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/vm-100-disk-0.raw,size=1G\n")
		n.Put(state.ReplicationCfgKey, c.jobs)
		n.Put(state.HAResourcesKey, c.resources)
		change := func(key, value string) error {
			return n.Member.Storages.ChangeStorage(t.Context(), "nas", api.StorageChange{
				Set: map[string]string{key: value},
			})
		}
		if err := change(c.key, c.value); (err == nil) != (c.want == "") ||
			err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
		testutil.Must(t, change("disable", "0"))
	}
}

func TestStoragesOfUnsupportedTypesAreKeptInactive(t *testing.T) {
	n := agenttest.NewNode(t)
	extra := filepath.Join(t.TempDir(), "extra")
	kept := "lvm: san\n\tvgname san\n\tshared 1\n"
	types := strings.FieldsSeq("pbs cifs cephfs btrfs iscsi iscsidirect zfs esxi glusterfs drbd")
	for kind := range types {
		kept += "\n" + kind + ": my-" + kind +
			"\n\t# a note\n\tserver 10.10.1.254\n\tcontent backup,images\n\tdatastore main\n"
	}
	file := kept + "\ndir: extra\n\tpath " + extra + "\n\tcontent images,iso\n\tformat qcow2\n\tcontent-dirs iso=cds\n"
	testutil.Value(n.Member.ConfigFiles.Put(t.Context(), "storage.cfg", []byte(file), configfs.Any))(t)

	agenttest.RequireQEMUImg(t)
	testutil.Must(t, os.WriteFile(filepath.Join(extra, "cds/a.iso"), make([]byte, 2048), 0o644))
	testutil.Must(t,
		n.Create(100, "scsi0", "extra:0.01", "tpmstate0", "extra:1", "ide2", "extra:iso/a.iso,media=cdrom"))
	want := "extra:100/vm-100-disk-0.qcow2 extra:100/vm-100-disk-1.raw extra:iso/a.iso"
	if got := strings.Join(n.Volumes("extra"), " "); got != want {
		t.Errorf("got %s, want %s", got, want)
	}

	s := n.Member.Storages
	testutil.Must(t, s.ChangeStorage(t.Context(), "extra", api.StorageChange{Set: map[string]string{"format": "raw"}}))
	if got := n.Get(state.StorageCfgKey); !strings.HasPrefix(got, kept) {
		t.Errorf("storage.cfg is\n%s", got)
	}
	for _, info := range testutil.Value(s.ListStorages(t.Context()))(t) {
		if info.Active != (info.Storage == "extra") || !info.Active && !strings.Contains(info.Reason, "not supported") {
			t.Errorf("%s: active %t, %s", info.Storage, info.Active, info.Reason)
		}
	}
	if err := n.Create(101, "scsi0", "my-cifs:1"); err == nil ||
		!strings.Contains(err.Error(), `type "cifs" is not supported`) {
		t.Errorf("a disk on cifs: %v", err)
	}
	for _, disable := range []string{"1", "0"} {
		testutil.Must(t,
			s.ChangeStorage(t.Context(), "my-pbs", api.StorageChange{Set: map[string]string{"disable": disable}}))
	}
	testutil.Must(t, s.RemoveStorage(t.Context(), "my-pbs"))
}

func TestAnUnreachableStorageCanBeEnabledButNotAdded(t *testing.T) {
	n := agenttest.NewNode(t)
	s, missing := n.Member.Storages, filepath.Join(t.TempDir(), "missing")
	params := map[string]string{"type": "dir", "path": missing, "create-base-path": "0"}
	if err := s.AddStorage(t.Context(), "nas", params); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
	params["disable"] = "1"
	testutil.Must(t, s.AddStorage(t.Context(), "nas", params))
	testutil.Must(t, s.ChangeStorage(t.Context(), "nas", api.StorageChange{Set: map[string]string{"disable": "0"}}))
}

func TestANodeGetsAccessToAStorageBeforeItCreatesVolumesOnIt(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Sync()
	var admitted []string
	s := storages.New(n.Member.Storages.Deps)
	s.Admit = func(_ context.Context, st pveconf.Storage) error {
		admitted = append(admitted, st.ID)
		return errors.New("not now")
	}
	testutil.Value(s.Hold(t.Context(), "test", "nas", "absent"))(t)()
	if strings.Join(admitted, " ") != "nas" {
		t.Errorf("admitted %q", admitted)
	}
}

func TestOnlyANewLocalDirectoryIsCreatedOnOtherNodes(t *testing.T) {
	for name, c := range map[string]struct {
		subdir, shared string
		want           bool
	}{"new": {"new", "0", true}, "existing": {"", "0", false}, "new and shared": {"new", "1", false}} {
		n := agenttest.NewNode(t)
		params := map[string]string{"type": "dir", "path": filepath.Join(t.TempDir(), c.subdir), "shared": c.shared}
		testutil.Must(t, n.Member.Storages.AddStorage(t.Context(), "nas", params))
		n.Sync()
		if text := n.Get(state.StorageCfgKey); strings.Contains(text, "create-base-path 1") != c.want {
			t.Errorf("%s:\n%s", name, text)
		}
	}
}
