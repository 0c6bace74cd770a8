package storages_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestStorageInUseAllowsOnlyChangesForNewVolumes(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/vm-100-disk-0.raw,size=1G\n")
	change := func(set map[string]string, remove ...string) error {
		t.Helper()
		err := n.Member.Backend.Storages.ChangeStorage(t.Context(), "nas", api.StorageChange{Set: set, Delete: remove})
		n.Sync()
		return err
	}
	testutil.Must(t, change(map[string]string{"content": "images,iso"}))
	if got := n.Get(state.StorageCfgKey); !strings.Contains(got, "content images,iso") {
		t.Errorf("storage.cfg is\n%s", got)
	}
	testutil.WantError(t, change(map[string]string{"content": "imagess"}), model.ErrInvalid,
		`content: invalid content type "imagess"; use images, rootdir, vztmpl, iso, backup, snippets, import, none`)
	for name, err := range map[string]error{
		"it restricts the storage to other nodes": change(map[string]string{"nodes": "n2"}),
		"it rules out late writes":                change(map[string]string{"late-writes": "no"}),
		"it makes the storage local":              change(nil, "shared"),
		"the storage does not exist": n.Member.Backend.Storages.ChangeStorage(t.Context(), "nope",
			api.StorageChange{}),
		"the option does not apply to a directory": change(map[string]string{"pool": "tank"}),
		"an option is both set and deleted":        change(map[string]string{"shared": "1"}, "shared"),
		"the digest is stale": n.Member.Backend.Storages.ChangeStorage(t.Context(), "nas",
			api.StorageChange{Digest: "00"}),
	} {
		if err == nil {
			t.Errorf("a change was accepted although %s", name)
		}
	}
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	testutil.Must(t, change(map[string]string{"late-writes": "no", "nodes": "n1"}))
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/vm-100-disk-0.raw,size=1G\n")
	testutil.Must(t, change(map[string]string{"nodes": "n1,n2"}))
	if change(map[string]string{"nodes": "n2,n3"}) == nil {
		t.Error("a node lost a storage that is in use")
	}
	file := n.Get(state.StorageCfgKey)
	testutil.Must(t, n.Member.Storages.ValidateFile(t.Context(), []byte(file),
		[]byte(strings.Replace(file, "n1,n2", "n1,n2,n3", 1))))
	testutil.Must(t, change(map[string]string{"nodes": ""}))
	if got := n.Get(state.StorageCfgKey); strings.Contains(got, "nodes") {
		t.Errorf("storage.cfg still has the nodes option:\n%s", got)
	}
}

// slowStore calls before just ahead of the nth read of storage.cfg.
type slowStore struct {
	store.Store
	reads  int
	before func()
}

func (s *slowStore) Get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	if key == state.StorageCfgKey {
		if s.reads--; s.reads == 0 {
			s.before()
		}
	}
	return s.Store.Get(ctx, key, r)
}

// A storage may take ten seconds to respond, during which guests can be created on it.
func TestConcurrentGuestCreationBlocksRelocation(t *testing.T) {
	for name, change := range map[string]func(s *storages.Service) error{
		"changed": func(s *storages.Service) error {
			return s.ChangeStorage(t.Context(), "nas", api.StorageChange{Set: map[string]string{"path": t.TempDir()}})
		},
		"removed": func(s *storages.Service) error {
			s.Store.(*slowStore).reads = 1
			return s.RemoveStorage(t.Context(), "nas")
		},
	} {
		n := agenttest.NewNode(t)
		n.Storage("nas", "")
		before := n.Get(state.StorageCfgKey)
		s := n.Member.Replication.Storages
		s.Store = &slowStore{Store: s.Store, reads: 2, before: func() {
			agenttest.PutKey(t, n.Other, model.GuestConfigKey("n2", 100),
				"virtio0: nas:100/vm-100-disk-0.raw,size=1G\n")
		}}
		if err := change(s); !errors.Is(err, model.ErrBusy) || n.Get(state.StorageCfgKey) != before {
			t.Errorf("the storage was %s while a new guest had a disk on it: %v", name, err)
		}
	}
}

func TestRemovedStorageLeavesNoACLEntries(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Storage("nas2", "")
	n.Put(state.UserCfgKey,
		"user:ada@pve:1::::::\npool:shop::100:nas,nas2:\nacl:1:/storage/nas:ada@pve:PVEDatastoreUser:\n")
	testutil.Must(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "nas"))
	if got := n.Get(state.UserCfgKey); strings.Contains(got, "acl:") ||
		!strings.Contains(got, "pool:shop::100:nas2:") || !strings.Contains(got, "ada@pve") {
		t.Errorf("user.cfg has\n%s", got)
	}
	before := n.Get(state.UserCfgKey)
	n.Storage("more", "")
	testutil.Must(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "more"))
	if got := n.Get(state.UserCfgKey); got != before {
		t.Errorf("without ACL entries for the storage, user.cfg became\n%s", got)
	}
}

func TestStorageWithSavedMemoryIsKept(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	for _, file := range []string{
		"lock: suspended\nvmstate: nas:100/vm-100-state.raw\n",
		"memory: 32\n\n[one]\nvmstate: nas:100/vm-100-state-one.raw\n",
	} {
		n.Put(model.GuestConfigKey("n1", 100), file)
		testutil.WantError(t, n.Member.Replication.Storages.RemoveStorage(t.Context(), "nas"), model.ErrBusy,
			"storage 'nas' holds volume "+file[strings.Index(file, "nas:"):len(file)-1]+
				" of guest 100; move or delete the volume first")
	}
}

func TestTwoStoragesCannotShareALocation(t *testing.T) {
	const file = `dir: nas
	path /mnt/nas
	nodes n1
nfs: vms
	server 10.0.0.9
	export /srv/vms
	nodes n1
zfspool: tank
	pool tank/vms
	nodes n1
lvmthin: thin
	vgname pve
	thinpool data
rbd: fast
	pool vms
	namespace a
	nodes n1
`
	all, err := pveconf.ParseStorages([]byte(file))
	testutil.Must(t, err)
	for section, want := range map[string]string{
		"dir: two\n\tpath /mnt/nas/\n": "path: storage nas already uses " +
			"directory /mnt/nas",
		"dir: two\n\tpath /mnt/nas\n\tnodes n2\n": "",
		"dir: two\n\tpath /mnt/pve/vms\n":         "path: storage vms already uses",
		"nfs: two\n\tserver 10.0.0.9\n\texport /srv/vms\n": "export: storage vms already uses " +
			"export 10.0.0.9:/srv/vms",
		"nfs: two\n\tserver 10.0.0.9\n\texport /srv/vms\n\tnodes n2\n": "export: ",
		"nfs: two\n\tserver 10.0.0.9\n\texport /srv/more\n":            "",
		"nfs: two\n\tserver 10.0.0.8\n\texport /srv/vms\n":             "",
		"zfspool: two\n\tpool tank/vms\n": "pool: storage tank already uses pool " +
			"tank/vms",
		"zfspool: two\n\tpool tank/vms\n\tnodes n2\n": "",
		"zfspool: two\n\tpool tank\n":                 "",
		"lvmthin: two\n\tvgname pve\n\tthinpool data\n": "vgname: storage thin already uses " +
			"the volumes of pve/data",
		"lvm: two\n\tvgname pve\n": "",
		"rbd: two\n\tpool vms\n\tnamespace a\n\tnodes n2\n": "pool: storage fast already uses " +
			"pool vms/a",
		"rbd: two\n\tpool vms\n\tnamespace a\n\tnodes n2\n\tmonhost 10.1.1.1": "",
		"rbd: two\n\tpool vms\n": "",
	} {
		add, err := pveconf.ParseStorages([]byte(section))
		testutil.Must(t, err)
		if err := storages.CheckDistinct(add[0], all); (err == nil) != (want == "") ||
			err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", section, err, want)
		}
	}
}

func TestDuplicateStorageNameIsReported(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.WantError(t, n.Member.Backend.Storages.AddStorage(t.Context(), "nas", map[string]string{
		"type": "dir", "path": "/nowhere",
	}), model.ErrExists,
		"create storage failed: storage ID 'nas' already defined")
}

func TestTwoStoragesCannotShareADirectoryViaSymlink(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.Storage("nas", "")
	n.Storage("more", "")
	link := filepath.Join(t.TempDir(), "link")
	testutil.Must(t, os.Symlink(dir, link))
	want := "path: " + link + " is the same directory as " + dir +
		", which storage nas already uses; a volume cannot belong to two storages"
	testutil.WantError(t, n.Member.Backend.Storages.AddStorage(t.Context(), "two", map[string]string{
		"type": "dir", "path": link,
	}), model.ErrInvalid, want)
	testutil.WantError(t, n.Member.Backend.Storages.ChangeStorage(t.Context(), "more", api.StorageChange{
		Set: map[string]string{"path": link},
	}), model.ErrInvalid, want)
	// a preexisting overlap
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"dir: two\n\tpath "+link+"\n\tcontent images\n")
	testutil.Must(t, n.Member.Backend.Storages.ChangeStorage(t.Context(), "two", api.StorageChange{
		Set: map[string]string{"content": "images,iso"},
	}))
	testutil.Must(t, n.Member.Backend.Storages.ChangeStorage(t.Context(), "two", api.StorageChange{
		Set: map[string]string{"disable": "1"},
	}))
	list, err := n.Member.Backend.Storages.ListStorages(t.Context())
	testutil.Must(t, err)
	for _, s := range list {
		if s.Skipped != (s.Storage == "two") {
			t.Errorf("%s is skipped: %t", s.Storage, s.Skipped)
		}
	}
}

func TestStorageWithReadOnlyKeyIsNotAdded(t *testing.T) {
	n := agenttest.NewNode(t)
	bin := t.TempDir()
	testutil.Must(t, os.WriteFile(filepath.Join(bin, "ceph"), []byte(`#!/bin/sh
echo '{"pools":[{"name":"vms","stats":{"stored":0,"max_avail":1000000000}}]}'
`), 0o700))
	testutil.Must(t, os.WriteFile(filepath.Join(bin, "rbd"), []byte(`#!/bin/sh
echo "rbd: create error: (1) Operation not permitted" >&2
exit 1
`), 0o700))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	err := n.Member.Backend.Storages.AddStorage(t.Context(), "fast", map[string]string{
		"type": "rbd", "pool": "vms", "username": "looker",
	})
	if err == nil || !strings.Contains(err.Error(), "the capability osd 'profile rbd pool=vms' is missing") {
		t.Errorf("got %v", err)
	}
	if got := n.Get(state.StorageCfgKey); strings.Contains(got, "fast") {
		t.Errorf("storage.cfg is\n%s", got)
	}
}

func TestHungStoragesDoNotDelayOthers(t *testing.T) {
	n := agenttest.NewNode(t)
	bin := t.TempDir()
	// Each call hangs, and records whether all four were running at the same time.
	script := "#!/bin/sh\ncd " + bin + "\necho $$ >>pids\n" +
		"[ $(wc -l <pids) -ge 4 ] && kill -0 $(cat pids) && : >overlap\nexec sleep 600\n"
	testutil.Must(t, os.WriteFile(filepath.Join(bin, "ceph"), []byte(script), 0o700))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	n.Storage("nas", "")
	n.Put(state.StorageCfgKey, agenttest.RBDStorages("one", "two", "three", "four")+n.Get(state.StorageCfgKey))
	n.Sync()
	list, err := n.Member.Backend.Storages.ListStorages(t.Context())
	testutil.Must(t, err)
	if _, err := os.Stat(filepath.Join(bin, "overlap")); err != nil {
		t.Errorf("the four storages were not queried concurrently: %v", err)
	}
	for _, s := range list {
		if s.Active != (s.Storage == "nas") {
			t.Errorf("%s: %v, %s", s.Storage, s.Active, s.Reason)
		}
	}
}

func TestRBDStorageInUseCanSwitchToPerNodeKeys(t *testing.T) {
	parse := func(more string) pveconf.Storage {
		t.Helper()
		all, err := pveconf.ParseStorages([]byte("rbd: vms\n\tpool vms\n\tcontent images\n" + more))
		testutil.Must(t, err)
		return all[0]
	}
	nodes := parse("\tusername sauh.nodes\n")
	for _, old := range []string{"", "\tusername sauh-vms\n"} {
		if !storages.SameVolumes(parse(old), nodes) {
			t.Errorf("the change from %q is refused", old)
		}
		if storages.SameVolumes(nodes, parse(old)) {
			t.Errorf("a running guest's key may lose its capabilities: %q was accepted", old)
		}
	}
	if storages.SameVolumes(parse("\tmonhost 10.0.0.1\n"), nodes) {
		t.Error("a different Ceph cluster counts as having the same volumes")
	}
}

// failingStore fails the first read of storage.cfg.
type failingStore struct {
	store.Store
	failed bool
}

func (s *failingStore) Get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	if key == state.StorageCfgKey && !s.failed {
		s.failed = true
		return store.KV{}, store.ErrNoQuorum
	}
	return s.Store.Get(ctx, key, r)
}

// The type decides whether secrets are deleted with the storage.
func TestAStorageIsNotRemovedIfItsTypeCannotBeRead(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	before, s := n.Get(state.StorageCfgKey), n.Member.Replication.Storages
	s.Store = &failingStore{Store: s.Store}
	err := s.RemoveStorage(t.Context(), "nas")
	if !errors.Is(err, model.ErrNoQuorum) || n.Get(state.StorageCfgKey) != before {
		t.Errorf("got %v, and storage.cfg has %q", err, n.Get(state.StorageCfgKey))
	}
}
