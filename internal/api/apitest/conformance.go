package apitest

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
)

// World is a backend and what is known to be in it.
type World struct {
	Backend server.Backend
	// Own is a VM of this node that can be started, whether or not it runs. Its replication job 0 goes to Member.
	Own       model.VMID
	Container model.VMID // a stopped container of this node
	Other     model.VMID // a guest of a node that does not answer
	Free      model.VMID // no guest
	Storage   string     // a storage that this node may use
	Member    string     // another member
	// Settle returns when what was written can be read; nil if it can at once.
	Settle func()
}

// Run tries the sentences of the contract of package api on a backend. make returns a new one for each test.
func Run(t *testing.T, make func(t *testing.T) World) {
	for name, test := range map[string]func(*testing.T, World){
		"guests are listed, those of a node that does not answer as unknown": testLists,
		"owner says whose a guest is":                                        testOwner,
		"what is no guest is not found":                                      testNoGuest,
		"a configuration has values, keys in order and a digest":             testConfig,
		"a digest that does not fit changes nothing":                         testDigest,
		"what begins a task returns its UPID":                                testTask,
		"a log is numbered and read in pieces":                               testLog,
		"an unknown task is not found":                                       testNoTask,
		"an unknown storage is not found":                                    testNoStorage,
		"a node that is no member cannot be reached":                         testPeers,
		"a guest is protected once, changed, and protected no longer":        testResources,
		"what is no HA resource is not found":                                testNoResource,
		"a rule is made once, changed under its digest, and removed":         testRules,
		"what is asked of HA names nodes that are there":                     testControl,
		"a file of fencing methods is replaced under its digest":             testFencing,
		"options are changed under their digest":                             testOptions,
		"a status has every member and every resource":                       testStatus,
		"a stopped container has no commands, files or interfaces":           testStoppedContainer,
		"a change of users that fails changes nothing":                       testAccess,
		"a replication job exists once, until it is removed":                 testReplication,
		"a migration check covers the requested target":                      testMigrationCheck,
		"unknown snapshots and storages are not found":                       testUnknownNames,
	} {
		t.Run(name, func(t *testing.T) { test(t, make(t)) })
	}
}

func kindIs(t *testing.T, what string, err, kind error) {
	t.Helper()
	if !errors.Is(err, kind) || err.Error() == "" {
		t.Errorf("%s: %v is not of the kind %q", what, err, kind)
	}
}

func noError(t *testing.T, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

func testLists(t *testing.T, w World) {
	all, err := w.Backend.Guests.List(t.Context())
	noError(t, "List", err)
	local, err := w.Backend.Guests.ListLocal(t.Context())
	noError(t, "ListLocal", err)
	has := func(list []model.Guest, id model.VMID) int {
		return slices.IndexFunc(list, func(g model.Guest) bool { return g.VMID == id })
	}
	if has(all, w.Own) < 0 || has(local, w.Own) < 0 || has(local, w.Other) >= 0 {
		t.Errorf("all: %v, local: %v", all, local)
	}
	if i := has(all, w.Other); i < 0 || all[i].Status != "unknown" {
		t.Errorf("all: %v", all)
	}
	next, err := w.Backend.Guests.NextID(t.Context())
	noError(t, "NextID", err)
	if next < model.MinVMID || has(all, next) >= 0 {
		t.Errorf("the next id is %s", next)
	}
}

func testOwner(t *testing.T, w World) {
	st, err := w.Backend.Cluster.Status(t.Context())
	noError(t, "Status", err)
	own, err := w.Backend.Guests.Owner(t.Context(), w.Own)
	noError(t, "Owner", err)
	other, err := w.Backend.Guests.Owner(t.Context(), w.Other)
	noError(t, "Owner", err)
	if own != st.Local || own != w.Backend.Peers.LocalNode() || other != w.Member {
		t.Errorf("on %s: %s and %s", st.Local, own, other)
	}
}

func testNoGuest(t *testing.T, w World) {
	g := w.Backend.Guests
	_, err := g.Owner(t.Context(), w.Free)
	kindIs(t, "Owner", err, model.ErrNotFound)
	_, err = g.Get(t.Context(), w.Free)
	kindIs(t, "Get", err, model.ErrNotFound)
	_, err = g.Config(t.Context(), w.Free)
	kindIs(t, "Config", err, model.ErrNotFound)
	kindIs(t, "EditGuest", w.Backend.Edits.EditGuest(t.Context(), w.Free, twoCores("")), model.ErrNotFound)
	upid, err := g.Destroy(t.Context(), w.Free, api.DestroyRequest{})
	if kindIs(t, "Destroy", err, model.ErrNotFound); upid != "" {
		t.Errorf("Destroy of no guest began %s", upid)
	}
	begin := disksOf(w.Backend)
	for what, f := range powerOf(w.Backend.Power) {
		begin[what] = func(ctx context.Context, id model.VMID) (string, error) { return f(ctx, id, api.PowerRequest{}) }
	}
	for what, f := range begin {
		upid, err := f(t.Context(), w.Free)
		kindIs(t, what, err, model.ErrNotFound)
		if upid != "" {
			t.Errorf("%s of no guest began %s", what, upid)
		}
	}
}

// disksOf are the tasks on the disks of a guest.
func disksOf(b server.Backend) map[string]func(context.Context, model.VMID) (string, error) {
	return map[string]func(context.Context, model.VMID) (string, error){
		"CreateSnapshot": func(ctx context.Context, id model.VMID) (string, error) {
			return b.Snapshots.CreateSnapshot(ctx, id, api.SnapshotRequest{Name: "one"})
		},
		"DeleteSnapshot": func(ctx context.Context, id model.VMID) (string, error) {
			return b.Snapshots.DeleteSnapshot(ctx, id, "one", true)
		},
		"Rollback": func(ctx context.Context, id model.VMID) (string, error) {
			return b.Snapshots.Rollback(ctx, id, "one", false)
		},
		"ResizeDisk": func(ctx context.Context, id model.VMID) (string, error) {
			return b.Disks.ResizeDisk(ctx, id, api.ResizeDiskRequest{Disk: "virtio0", Size: "+1G"})
		},
		"MoveDisk": func(ctx context.Context, id model.VMID) (string, error) {
			return b.Disks.MoveDisk(ctx, id, api.MoveDiskRequest{Disk: "virtio0", Format: "raw"})
		},
		"Clone": func(ctx context.Context, id model.VMID) (string, error) {
			return b.Disks.Clone(ctx, id, api.CloneRequest{NewID: id + 1})
		},
		"MakeTemplate":  func(ctx context.Context, id model.VMID) (string, error) { return b.Disks.MakeTemplate(ctx, id, "") },
		"SuspendToDisk": func(ctx context.Context, id model.VMID) (string, error) { return b.Disks.SuspendToDisk(ctx, id, "") },
		"Unlock":        b.Disks.Unlock,
	}
}

func powerOf(p api.Power) map[string]func(context.Context, model.VMID, api.PowerRequest) (string, error) {
	return map[string]func(context.Context, model.VMID, api.PowerRequest) (string, error){
		"Start": p.Start, "Shutdown": p.Shutdown, "Stop": p.Stop, "Reboot": p.Reboot, "Reset": p.Reset, "Suspend": p.Suspend, "Resume": p.Resume,
	}
}

func testConfig(t *testing.T, w World) {
	c, err := w.Backend.Guests.Config(t.Context(), w.Own)
	noError(t, "Config", err)
	if len(c.Keys) == 0 || len(c.Keys) != len(c.Values) || c.Node != w.Backend.Peers.LocalNode() || !regexp.MustCompile(`^[0-9a-f]{40}$`).MatchString(c.Digest) {
		t.Errorf("%+v", c)
	}
	for _, k := range c.Keys {
		if _, ok := c.Values[k]; !ok {
			t.Errorf("%s has no value", k)
		}
	}
}

func testDigest(t *testing.T, w World) {
	c, err := w.Backend.Guests.Config(t.Context(), w.Own)
	noError(t, "Config", err)
	kindIs(t, "EditGuest", w.Backend.Edits.EditGuest(t.Context(), w.Own, twoCores("0123456789012345678901234567890123456789")), model.ErrConflict)
	noError(t, "EditGuest with the digest", w.Backend.Edits.EditGuest(t.Context(), w.Own, twoCores(c.Digest)))
	noError(t, "EditGuest without one", w.Backend.Edits.EditGuest(t.Context(), w.Own, twoCores("")))
}

func twoCores(digest string) api.GuestEdit {
	return api.GuestEdit{Edit: pending.Edit{Set: map[string]string{"cores": "2"}}, Digest: digest}
}

// began starts the guest's start, whatever becomes of it.
func began(t *testing.T, w World) string {
	t.Helper()
	upid, err := w.Backend.Power.Start(t.Context(), w.Own, api.PowerRequest{})
	noError(t, "Start", err)
	return upid
}

func testTask(t *testing.T, w World) {
	upid := began(t, w)
	task, err := w.Backend.Tasks.Task(t.Context(), upid)
	noError(t, "Task", err)
	if task.UPID != upid || task.Type != "qmstart" || task.ID != w.Own.String() || task.Node != w.Backend.Peers.LocalNode() || task.Start == 0 {
		t.Errorf("%+v", task)
	}
	list, err := w.Backend.Tasks.ListTasks(t.Context())
	noError(t, "ListTasks", err)
	if !slices.ContainsFunc(list, func(x model.Task) bool { return x.UPID == upid }) {
		t.Errorf("%s is not in %v", upid, list)
	}
}

func testLog(t *testing.T, w World) {
	upid := began(t, w)
	all, total, err := w.Backend.Tasks.TaskLog(t.Context(), upid, 0, 0)
	noError(t, "TaskLog", err)
	if total < 1 || len(all) != total || all[0].N != 1 || all[0].T == "" {
		t.Errorf("%d lines: %v", total, all)
	}
	first, _, err := w.Backend.Tasks.TaskLog(t.Context(), upid, 0, 1)
	noError(t, "TaskLog", err)
	if len(first) != 1 || first[0] != all[0] {
		t.Errorf("the first line is %v", first)
	}
	if rest, _, err := w.Backend.Tasks.TaskLog(t.Context(), upid, 10000, 0); err != nil || len(rest) > 0 {
		t.Errorf("behind the end: %v, %v", rest, err)
	}
}

func testNoTask(t *testing.T, w World) {
	_, err := w.Backend.Tasks.Task(t.Context(), "UPID:none")
	kindIs(t, "Task", err, model.ErrNotFound)
	_, _, err = w.Backend.Tasks.TaskLog(t.Context(), "UPID:none", 0, 0)
	kindIs(t, "TaskLog", err, model.ErrNotFound)
	kindIs(t, "CancelTask", w.Backend.Tasks.CancelTask(t.Context(), "UPID:none"), model.ErrNotFound)
}

func testNoStorage(t *testing.T, w World) {
	_, err := w.Backend.Storages.Content(t.Context(), "no-such")
	kindIs(t, "Content", err, model.ErrNotFound)
	_, err = w.Backend.Storages.Content(t.Context(), w.Storage)
	noError(t, "Content", err)
	list, err := w.Backend.Storages.ListStorages(t.Context())
	noError(t, "ListStorages", err)
	if !slices.ContainsFunc(list, func(s api.StorageInfo) bool { return s.Storage == w.Storage && s.Active && s.Reason == "" }) {
		t.Errorf("%s is not active in %v", w.Storage, list)
	}
}

func testPeers(t *testing.T, w World) {
	_, err := w.Backend.Peers.RoundTripper("stranger")
	kindIs(t, "RoundTripper", err, model.ErrNotFound)
	if rt, err := w.Backend.Peers.RoundTripper(w.Member); err != nil || rt == nil {
		t.Errorf("a member: %v", err)
	}
	nodes, err := w.Backend.Cluster.Nodes(t.Context())
	noError(t, "Nodes", err)
	if !slices.ContainsFunc(nodes, func(n model.Node) bool { return n.Name == w.Member }) {
		t.Errorf("%s is not in %v", w.Member, nodes)
	}
}
