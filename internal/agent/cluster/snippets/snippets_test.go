package snippets_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	hook     = "hookscript: local:snippets/a\n"
	userData = "ide2: local:cloudinit,media=cdrom\ncicustom: user=local:snippets/a\n"
)

// cluster has three nodes on one store. They take turns: the storage's snippet directory is a link to the directory of
// the node whose turn it is.
type cluster struct {
	*agenttest.Node
	dir   string
	nodes map[string]*guest.Hooks
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{Node: agenttest.NewNode(t), dir: t.TempDir(), nodes: map[string]*guest.Hooks{"n2": nil, "n3": nil}}
	c.Put(state.StorageCfgKey, "dir: local\n\tpath "+c.dir+"\n\tcontent images,snippets\n")
	for name := range c.nodes {
		places, copies, hooks := c.Member.Storages.Deps, c.Member.Snippets.Deps, c.Member.Hooks.HooksDeps
		places.Node = name
		copies.Node, copies.Storages = name, storages.New(places)
		hooks.Storages, hooks.Snippets, hooks.Dir = copies.Storages, snippets.New(copies), t.TempDir()
		c.nodes[name] = guest.NewHooks(hooks)
	}
	c.nodes["n1"] = c.Member.Hooks
	return c
}

func (c *cluster) on(node string) *guest.Hooks {
	link := filepath.Join(c.dir, "snippets")
	_ = os.Remove(link)
	testutil.Must(c.T, os.MkdirAll(filepath.Join(c.dir, node), 0o755))
	testutil.Must(c.T, os.Symlink(node, link))
	return c.nodes[node]
}

func (c *cluster) path(node, name string) string { return filepath.Join(c.dir, node, name) }

// write creates a script that prints text.
func (c *cluster) write(node, name, text string) {
	c.on(node)
	testutil.Must(c.T, os.WriteFile(c.path(node, name), []byte("#!/bin/sh\necho "+text), 0o755))
}

func (c *cluster) sync() {
	c.T.Helper()
	for _, node := range []string{"n3", "n2", "n1"} {
		testutil.Must(c.T, c.on(node).Snippets.Sync(c.T.Context()))
	}
}

func (c *cluster) guest(id model.VMID) state.Guest {
	return testutil.Value(c.Member.Guests.Owner(id))(c.T)
}

// move changes a guest's owner, as a recovery or a migration does.
func (c *cluster) move(id model.VMID, to string) {
	g, key := c.guest(id), model.GuestConfigKey(to, id)
	testutil.Value(c.Other.Txn(c.T.Context(), store.Txn{
		If:   []store.Cond{{Key: g.Key(), Revision: g.Revision}, {Key: key}},
		Then: []store.Op{store.Delete(g.Key()), store.Put(key, g.Raw)},
	}))(c.T)
	c.Sync()
}

// want checks which script a guest has on its node, before and after the nodes have updated the copies.
func (c *cluster) want(id model.VMID, text string) {
	c.T.Helper()
	for range 2 {
		g, got := c.guest(id), ""
		h := c.on(g.Node)
		testutil.Must(c.T, h.CheckSnippets(c.T.Context(), id, g.Config))
		if g.Config.HookScript() != "" {
			logf := func(format string, args ...any) { got = fmt.Sprintf(format, args...) }
			testutil.Must(c.T, h.Run(c.T.Context(), id, g.Config, guest.PreStart, logf))
		} else {
			set := testutil.Value(h.Storages.Cached())(c.T)
			got = string(
				testutil.Value(h.Snippets.CloudInit(c.T.Context(), id, g.Config.CloudInit().Custom, set, nil))(c.T).
					User,
			)
		}
		if !strings.HasSuffix(got, " "+text) {
			c.T.Fatalf("guest %s on %s has %q, want %q", id, g.Node, got, text)
		}
		c.sync()
	}
}

func (c *cluster) keys(prefix string) (n int) {
	for key := range c.Dump().Keys {
		if strings.HasPrefix(key, prefix) {
			n++
		}
	}
	return n
}

func TestEditedSnippetIsAvailableWhereverHAGuestMoves(t *testing.T) {
	for name, conf := range map[string]string{"hookscript": hook, "cicustom": userData} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.Put(model.GuestConfigKey("n1", 100), conf)
			c.Put(state.HAResourcesKey, "vm: 100\n")
			c.write("n1", "a", "first")
			c.write("n3", "a", "unrelated")
			c.want(100, "first")
			c.write("n1", "a", "edited")
			c.want(100, "edited")
			c.move(100, "n2")
			c.want(100, "edited")
			c.write("n1", "a", "edited from afar")
			c.sync()
			c.want(100, "edited from afar")
			testutil.Must(t, os.Remove(c.path("n1", "a")))
			c.move(100, "n3")
			c.want(100, "edited from afar")
			if got := testutil.Value(os.ReadFile(c.path("n3", "a")))(t); !strings.HasSuffix(string(got), "unrelated") {
				t.Errorf("the file of n3 is now %q", got)
			}
			testutil.Must(t, os.Chtimes(c.path("n3", "a"), time.Time{}, time.Now().Add(time.Minute)))
			c.want(100, "unrelated")
			c.write("n1", "a", "no longer the original")
			c.move(100, "n1")
			c.want(100, "unrelated")
			for node, h := range c.nodes {
				if left, _ := os.ReadDir(h.Dir); len(left) > 0 {
					t.Errorf("%s keeps %v", node, left)
				}
			}
			if _, err := os.Stat(c.path("n2", "a")); err == nil {
				t.Error("a file was created on the storage of n2")
			}
		})
	}
}

func TestNonHAGuestPrefersSnippetOnItsCurrentNode(t *testing.T) {
	c := newCluster(t)
	c.Put(model.GuestConfigKey("n1", 100), hook)
	c.write("n1", "a", "one")
	c.write("n3", "a", "three")
	c.sync()
	for _, step := range [][2]string{{"n2", "one"}, {"n3", "three"}, {"n2", "three"}, {"n1", "one"}} {
		c.move(100, step[0])
		c.want(100, step[1])
	}
}

func TestGuestsKeepTheirOwnVersionOfSameNamedSnippet(t *testing.T) {
	c := newCluster(t)
	c.Put(state.HAResourcesKey, "vm: 100\n\nvm: 101\n")
	c.Put(model.GuestConfigKey("n1", 100), userData)
	c.Put(model.GuestConfigKey("n2", 101), userData)
	c.write("n1", "a", "of 100")
	c.write("n2", "a", "of 101")
	c.sync()
	for _, node := range []string{"n3", "n2"} {
		c.move(100, node)
		c.move(101, node)
		c.want(100, "of 100")
		c.want(101, "of 101")
	}
}

func TestACloneOfARecoveredGuestHasItsSnippet(t *testing.T) {
	c := newCluster(t)
	c.Put(model.GuestConfigKey("n1", 100), hook)
	c.write("n1", "a", "original")
	c.sync()
	c.move(100, "n2")
	c.sync()
	c.Put(model.GuestConfigKey("n2", 101), hook)
	c.want(101, "original")
	c.Delete(model.GuestConfigKey("n2", 100))
	c.want(101, "original")

	c.Put(model.GuestConfigKey("n3", 102), hook)
	err := c.on("n3").CheckSnippets(t.Context(), 102, c.guest(102).Config)
	wantError(t, err, model.ErrNotFound, "snippets/a' does not exist")
}

func TestSnippetCopiesAreSharedAndDeletedWhenUnused(t *testing.T) {
	c := newCluster(t)
	c.write("n1", "a", "old")
	c.Put(model.GuestConfigKey("n1", 100), hook)
	c.Put(model.GuestConfigKey("n1", 101), "memory: 32\n\n[before]\n"+hook)
	want := func(records, contents int) {
		t.Helper()
		c.sync()
		if r, d := c.keys("snippet/guest/"), c.keys("snippet/data/"); r != records || d != contents {
			t.Fatalf("%d records and %d contents, want %d and %d", r, d, records, contents)
		}
	}
	want(2, 1)
	c.write("n1", "a", "new")
	want(2, 1)
	revision := c.Member.Cache.Snapshot().Revision()
	if want(2, 1); c.Member.Cache.Snapshot().Revision() != revision {
		t.Error("a round without changes wrote to the store")
	}
	c.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	want(1, 1)
	c.Put(model.OrphanKey(101), "{}")
	c.Delete(model.GuestConfigKey("n1", 101))
	want(1, 1)
	c.Delete(model.OrphanKey(101))
	want(0, 0)
	c.Put(model.GuestConfigKey("n1", 100), hook)
	want(1, 1)
	c.Put(state.StorageCfgKey, c.Get(state.StorageCfgKey)+"\tshared 1\n")
	want(0, 0)
}

func TestSnippetIsCopiedAfterEditsAndBeforeMigration(t *testing.T) {
	c := newCluster(t)
	stored := func(text string) bool {
		for key, value := range c.Dump().Keys {
			if strings.HasSuffix(value, "echo "+text) {
				return strings.HasPrefix(key, "snippet/data/")
			}
		}
		return false
	}
	c.write("n1", "a", "first")
	c.Put(model.GuestConfigKey("n1", 100), hook)
	testutil.Value(c.Member.Tasks.Locks.TryLock(100, guest.LockMigration+"n2"))(t)()
	if !stored("first") {
		t.Error("a migration begins without a copy")
	}
	c.Member.Routines.Go(func() { c.Member.Snippets.Run(c.Member.Ctx) })
	for _, text := range []string{"second", "third"} {
		testutil.Must(t, os.WriteFile(c.path("n1", "a"), []byte("echo "+text), 0o755))
		testutil.Eventually(t, "the edit is copied", func() bool { return stored(text) })
	}
	c.Delete(model.GuestConfigKey("n1", 100))
	testutil.Eventually(t, "the copy is deleted", func() bool { return c.keys("snippet/data/") == 0 })
}

func TestAnotherNodeReportsWhyItCouldNotRunAScript(t *testing.T) {
	c := newCluster(t)
	c.Put(model.GuestConfigKey("n1", 100), hook)
	check := func() error {
		c.sync()
		before := c.Member.Cache.Snapshot().Revision()
		err := c.on("n2").CheckSnippets(t.Context(), 100, c.guest(100).Config)
		if c.Sync(); c.Member.Cache.Snapshot().Revision() != before {
			t.Error("the check wrote to the store")
		}
		return err
	}
	wantError(t, check(), model.ErrNotFound, "does not exist")
	c.write("n1", "a", "fine")
	testutil.Must(t, check())
	testutil.Must(t, os.Chmod(c.path("n1", "a"), 0o644))
	wantError(t, check(), model.ErrInvalid, "run chmod +x on it on node n1")
	testutil.Must(t, os.Truncate(c.path("n1", "a"), storage.MaxSnippet+1))
	wantError(t, check(), model.ErrNotFound, "exists only on node n1: it is larger than 1.0 MiB")
}

func TestASnippetAboveALimitIsRefusedForHA(t *testing.T) {
	c := newCluster(t)
	c.write("n1", "large", strings.Repeat("x", storage.MaxSnippet))
	c.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	testutil.Must(t, c.Set("", "", "hookscript", "local:snippets/large"))
	c.sync()
	err := c.on("n2").Snippets.CheckLimits(t.Context(), 100, nil, c.guest(100).Config)
	wantError(t, err, model.ErrInvalid, "larger than 1.0 MiB")

	c.on("n1")
	wantError(t, c.Member.Backend.HA.HAAdd(t.Context(), api.HAResource{SID: "vm:100"}), model.ErrInvalid, "larger than")
	c.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	c.sync()
	c.Put(state.HAResourcesKey, "vm: 100\n")
	wantError(t, c.Set("", "", "hookscript", "local:snippets/large"), model.ErrInvalid, "move the file to a shared")

	// Guests outside HA leave half of the space to HA resources.
	resources := "vm: 100\n"
	for id := model.VMID(200); id < 217; id++ {
		c.write("n1", id.String(), id.String()+strings.Repeat("x", storage.MaxSnippet-20))
		c.Put(model.GuestConfigKey("n1", id), "hookscript: local:snippets/"+id.String()+"\n")
		resources += "\nvm: " + id.String() + "\n"
	}
	for _, want := range []int{8, 16} {
		if c.sync(); c.keys("snippet/data/") != want {
			t.Errorf("%d copies, want %d", c.keys("snippet/data/"), want)
		}
		c.Put(state.HAResourcesKey, resources)
	}
	c.write("n1", "a", strings.Repeat("x", 1000))
	wantError(t, c.Set("", "", "hookscript", "local:snippets/a"), model.ErrInvalid, "limit of 16.0 MiB")
}

func TestSnippetCopyDoesNotBypassCloudInitNameValidation(t *testing.T) {
	c := newCluster(t)
	c.write("n1", ".hidden", "secret")
	c.Put(model.GuestConfigKey("n1", 100), "cicustom: user=local:snippets/.hidden\n")
	c.sync()
	h := c.on("n2")
	set := testutil.Value(h.Storages.Cached())(t)
	_, err := h.Snippets.CloudInit(t.Context(), 100, pveconf.CICustom{User: "local:snippets/.hidden"}, set, nil)
	wantError(t, err, model.ErrInvalid, "is not a snippet")
}

func TestSnippetUsedByGuestOnAnotherNodeCannotBeDeleted(t *testing.T) {
	c := newCluster(t)
	c.write("n1", "a", "original")
	c.Put(model.GuestConfigKey("n1", 100), hook)
	c.sync()
	c.move(100, "n2")
	_, err := c.Member.Storages.DeleteVolume(t.Context(), "local:snippets/a")
	wantError(t, err, model.ErrBusy, "guest 100")
}

func TestUploadCannotShadowSnippetOfAMigratedGuest(t *testing.T) {
	c := newCluster(t)
	c.write("n2", "a", "original")
	c.Put(model.GuestConfigKey("n2", 100), hook)
	c.sync()
	c.move(100, "n1")
	c.on("n1")
	files := c.Member.Backend.Files
	wantError(t, files.CheckFile(t.Context(), "local", storage.File{Content: storage.Snippets, Name: "a"}),
		model.ErrExists, "from node n2")
	testutil.Must(t, files.CheckFile(t.Context(), "local", storage.File{Content: storage.Snippets, Name: "b"}))
}

func wantError(t *testing.T, err, kind error, text string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %q", err, kind, text)
	}
}
