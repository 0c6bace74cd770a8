package backups_test

import (
	"context"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const pendingKey = "config/priv/storage/vault.pending-pw"

func set(t *testing.T, n *agenttest.Node, key, value string) error {
	return n.Member.Storages.ChangeStorage(t.Context(), "vault", api.StorageChange{Set: map[string]string{key: value}})
}

func wantPassword(t *testing.T, n *agenttest.Node, e *engine, want string) {
	t.Helper()
	stored, pending := n.Get(passwordKey), n.Get(pendingKey)
	if stored != want+"\n" || pending != "" || e.password != want {
		t.Errorf("stored %q, pending %q, in the repository %q; want %q", stored, pending, e.password, want)
	}
}

func TestAPasswordIsChanged(t *testing.T) {
	n, e := withRepository(t)
	before := testutil.Value(n.Member.Backups.Locate(t.Context(), "vault"))(t)
	testutil.WantErrorWith(t, set(t, n, "new-password", "\n"), model.ErrInvalid, "must not be empty")
	testutil.WantErrorWith(t, set(t, n, "new-password", "a\nb"), model.ErrInvalid, "single line")
	e.changing = func() (bool, error) { return false, model.Invalidf("new-password", "an old format") }
	testutil.WantErrorWith(t, set(t, n, "new-password", "next"), model.ErrInvalid, "an old format")
	wantPassword(t, n, e, "repository-secret")

	e.changing = func() (bool, error) {
		testutil.WantErrorWith(t, set(t, n, "new-password", "another"), model.ErrBusy, "another change")
		return true, set(t, n, "prune-backups", "keep-last=1")
	}
	testutil.Must(t, set(t, n, "new-password", " next \n"))
	wantPassword(t, n, e, " next ")
	r := n.Member.Storages.RefreshPasswords(before).Repository
	if r.Password != " next " || r.Cache != before.Repository.Cache {
		t.Errorf("a job that is running continues with %+v", r)
	}

	// Another cluster changes the password.
	e.password, e.changing = "foreign", nil
	testutil.WantErrorWith(t, set(t, n, "new-password", "last"), model.ErrInvalid, "--password-file")
	testutil.Must(t, set(t, n, "password", "foreign"))
	testutil.Must(t, set(t, n, "new-password", "last"))
	wantPassword(t, n, e, "last")
}

func TestAnInterruptedChangeOfAPasswordLeavesOneThatWorks(t *testing.T) {
	for want, written := range map[string]bool{"repository-secret": false, "next": true} {
		n, e := withRepository(t)
		e.changing = func() (bool, error) { return written, storage.Unreachablef("connection reset") }
		testutil.WantErrorWith(t, set(t, n, "new-password", "next"), model.ErrUnavailable, "keep both passwords")
		testutil.Value(n.Member.Backups.List(t.Context(), "vault"))(t)

		st := testutil.Value(n.Member.Storages.BackupStorage("vault"))(t)
		testutil.Must(t, n.Member.Storages.RecoverPassword(t.Context(), st, time.Now()))
		e.set(func(context.Context) error { return storage.Unreachablef("connection refused") })
		later := time.Now().Add(time.Hour)
		if n.Member.Storages.RecoverPassword(t.Context(), st, later) == nil || n.Get(pendingKey) == "" {
			t.Fatal("a password was dropped while the change could be running, or without checking it")
		}
		e.set(nil)
		testutil.Must(t, n.Member.Storages.RecoverPassword(t.Context(), st, later))
		wantPassword(t, n, e, want)
	}
}

func TestSlowListingContinuesInBackgroundWithProgress(t *testing.T) {
	n, e := withRepository(t)
	reported, loaded := make(chan struct{}), make(chan struct{})
	e.set(func(ctx context.Context) error {
		if _, limited := ctx.Deadline(); limited {
			t.Error("the listing has a fixed time limit")
		}
		storage.Progress(ctx, 300<<20, 0)
		close(reported)
		<-loaded
		return nil
	})
	expired := testutil.Context(t, 0)
	_, _ = n.Member.Backups.List(expired, "vault")
	<-reported
	_, err := n.Member.Backups.List(expired, "vault")
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "still loading the index of backup storage vault (300 MiB")
	close(loaded)
	testutil.Value(n.Member.Backups.List(t.Context(), "vault"))(t)
}
