package apitest

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rrd"
)

func testStoppedContainer(t *testing.T, w World) {
	b, ctx := w.Backend.Containers, t.Context()
	for id, kind := range map[model.VMID]error{w.Container: model.ErrInvalid, w.Free: model.ErrNotFound} {
		_, err := b.Exec(ctx, id, api.ExecRequest{Command: []string{"true"}})
		kindIs(t, "Exec", err, kind)
		kindIs(t, "Push", b.Push(ctx, id, api.ContainerFile{Path: "/a"}, strings.NewReader("a")), kind)
		_, err = b.Pull(ctx, id, "/etc/hostname")
		kindIs(t, "Pull", err, kind)
	}
	if all, err := b.Interfaces(ctx, w.Container); err != nil || len(all) > 0 {
		t.Errorf("Interfaces: %v, %v", all, err)
	}
	if cpus, err := b.CPUSet(ctx, w.Container); err != nil || len(cpus) > 0 {
		t.Errorf("CPUSet: %v, %v", cpus, err)
	}
}

func testAccess(t *testing.T, w World) {
	users, _ := access.Parse([]byte("user:joe@pve:1:\n"))
	for _, failure := range []error{errors.New("refused"), nil} {
		err := w.Backend.Access.ChangeBook(t.Context(), func(b *access.Book) error {
			b.Config = users
			return failure
		})
		book, readErr := w.Backend.Access.Book()
		noError(t, "Book", readErr)
		if added := book.Users["joe@pve"] != nil; !errors.Is(err, failure) || added != (failure == nil) {
			t.Errorf("a change that returns %v: got %v, and the user exists: %t", failure, err, added)
		}
	}
}

func testReplication(t *testing.T, w World) {
	b, ctx, id := w.Backend.Replications, t.Context(), w.Own.String()+"-0"
	listed := func() bool {
		all, _, err := b.Replications(ctx)
		noError(t, "Replications", err)
		return slices.ContainsFunc(all, func(j api.Replication) bool {
			return j.ID == id && j.Guest == w.Own && j.Target == w.Member
		})
	}
	if !listed() {
		t.Fatalf("job %s is not listed", id)
	}
	kindIs(t, "AddReplication again", b.AddReplication(ctx, id, map[string]string{"target": w.Member}), model.ErrExists)
	noError(t, "RemoveReplication", b.RemoveReplication(ctx, id, false, true))
	if w.settle(); listed() {
		t.Errorf("job %s is still listed", id)
	}
}

func testMigrationCheck(t *testing.T, w World) {
	check, err := w.Backend.Preflight.CheckMigration(t.Context(), w.Own, w.Member, "")
	noError(t, "CheckMigration", err)
	if len(check.Targets) != 1 || check.Targets[0].Node != w.Member {
		t.Errorf("the targets are %+v", check.Targets)
	}
	_, err = w.Backend.Preflight.CheckMigration(t.Context(), w.Own, "stranger", "")
	kindIs(t, "CheckMigration to another node", err, model.ErrInvalid)
}

func testUnknownNames(t *testing.T, w World) {
	b, ctx := w.Backend, t.Context()
	_, _, err := b.Snapshots.Snapshots(ctx, w.Free)
	kindIs(t, "Snapshots", err, model.ErrNotFound)
	_, err = b.Snapshots.SnapshotConfig(ctx, w.Own, "none")
	kindIs(t, "SnapshotConfig", err, model.ErrNotFound)
	_, err = b.Measurements.StorageHistory("none", rrd.Frame{}, false)
	kindIs(t, "StorageHistory", err, model.ErrNotFound)
	kindIs(t, "ChangeStorage", b.Storages.ChangeStorage(ctx, "none", api.StorageChange{}), model.ErrNotFound)
}
