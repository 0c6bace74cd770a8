package backups_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/backup/backups"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

type leases struct{ lapsed, othersOffline atomic.Bool }

func (l *leases) Valid() (uint64, bool) { return 1, !l.lapsed.Load() }

func (l *leases) Verdict(string) (lease.Verdict, time.Duration) {
	return lease.Verdict{TakeoverAllowed: l.othersOffline.Load()}, 0
}

func TestMaintenanceRunsDailyAndSoonerAfterADeletionOrAFailure(t *testing.T) {
	n, e := withRepository(t)
	catalog, now := n.Member.Backups, time.Now()
	catalog.Lease = &leases{}
	after := func(d time.Duration, runs int) (err error) {
		t.Helper()
		n.Sync()
		now = now.Add(d)
		if err = catalog.Maintain(t.Context(), "vault", now); e.count("Maintain") != runs {
			t.Fatalf("got %d runs (%v), want %d", e.count("Maintain"), err, runs)
		}
		return err
	}
	testutil.Must(t, errors.Join(after(0, 1), after(23*time.Hour, 1), after(time.Hour, 2)))
	testutil.Must(t, n.Run(catalog.StartDelete(t.Context(), "vault:backup/vm/100/a")))
	testutil.Must(t, errors.Join(after(time.Minute, 2), after(time.Hour, 3), after(time.Hour, 3)))

	e.set(func(context.Context) error { return errors.New("the server is down") })
	if after(24*time.Hour, 4) == nil {
		t.Error("the failure is not reported")
	}
	e.set(nil)
	testutil.Must(t, errors.Join(after(time.Minute, 4), after(time.Hour, 5), after(time.Hour, 5)))
}

func TestOnlyOneNodeMaintainsARepository(t *testing.T) {
	n, e := withRepository(t)
	first, second := &leases{}, &leases{}
	n.Member.Backups.Lease = first
	deps := n.Member.Backups.Deps
	deps.Node, deps.Lease = "n2", second
	other := backups.New(deps)

	e.set(func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
	ended := make(chan error, 1)
	go func() { ended <- n.Member.Backups.Maintain(t.Context(), "vault", time.Now()) }()
	testutil.Eventually(t, "the first node starts maintenance", func() bool { return e.count("Maintain") == 1 })
	e.set(nil)
	testutil.Must(t, n.Run(other.StartDelete(t.Context(), "vault:backup/vm/100/a"))) // it must not wait for the lock
	n.Sync()
	testutil.Must(t, other.Maintain(t.Context(), "vault", time.Now().Add(2*time.Hour)))
	if e.count("Maintain") != 1 {
		t.Fatal("two nodes run maintenance concurrently")
	}

	first.lapsed.Store(true)
	if <-ended == nil {
		t.Error("a run without a lease succeeded")
	}
}

func TestAnInterruptedMaintenanceIsTakenOver(t *testing.T) {
	n, e := withRepository(t)
	l := &leases{}
	n.Member.Backups.Lease = l
	n.Put("backup/maintenance/vault", `{"node":"n2","started":1}`)
	for runs, offline := range []bool{false, true} {
		l.othersOffline.Store(offline)
		err := n.Member.Backups.Maintain(t.Context(), "vault", time.Unix(2, 0))
		if err != nil || e.count("Maintain") != runs {
			t.Errorf("holder offline %t: %d runs, %v", offline, e.count("Maintain"), err)
		}
	}
}

func TestFailedMaintenanceNotifiesDailyUntilItSucceeds(t *testing.T) {
	n, e := withRepository(t)
	catalog, now := n.Member.Backups, time.Now()
	var sent []notify.Notification
	catalog.Lease, catalog.Post = &leases{}, func(_ context.Context, n notify.Notification) error {
		sent = append(sent, n)
		return nil
	}
	after := func(d time.Duration, notifications, findings int) {
		t.Helper()
		now = now.Add(d)
		err := catalog.Maintain(t.Context(), "vault", now)
		if n.Sync(); len(sent) != notifications || len(catalog.Complaints()) != findings {
			t.Fatalf("after %v: sent %v, and doctor has %v", err, sent, catalog.Complaints())
		}
	}
	e.set(func(ctx context.Context) error {
		if _, limited := ctx.Deadline(); limited {
			t.Error("maintenance has a fixed time limit")
		}
		return errors.New("the server is down")
	})
	after(0, 1, 1)
	m := sent[0]
	if m.Severity != notify.Error || !strings.Contains(m.Title, "vault") || !strings.Contains(m.Message, "down") {
		t.Errorf("got %+v", m)
	}
	after(time.Hour, 1, 1)
	after(23*time.Hour, 2, 1)
	e.set(nil)
	after(time.Hour, 2, 0)
}
