package filerestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// workers replaces the worker processes. A listing takes a minute, and the path of a download selects its result.
type workers struct {
	t *testing.T

	mu               sync.Mutex
	open             map[uint32]string // by user
	opened, listings int
}

type worker struct {
	backup.Browser
	all  *workers
	user uint32
}

func (w *workers) browse(
	_ context.Context, _ backup.Location, name string, o backup.BrowseOptions,
) (backup.Browser, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.opened++; name == "missing" {
		return nil, model.ErrNotFound
	}
	if other, used := w.open[o.User]; used || o.User == 0 {
		w.t.Errorf("%s gets the user %d, which is root or that of %q", name, o.User, other)
	}
	w.open[o.User] = name
	return worker{all: w, user: o.User}, nil
}

func (w worker) Close() error {
	time.Sleep(time.Second)
	w.all.mu.Lock()
	defer w.all.mu.Unlock()
	delete(w.all.open, w.user)
	return nil
}

func (w worker) List(context.Context, string) ([]backup.Entry, error) {
	time.Sleep(time.Minute)
	w.all.mu.Lock()
	defer w.all.mu.Unlock()
	w.all.listings++
	return []backup.Entry{{Name: "etc"}}, nil
}

func (worker) Download(ctx context.Context, path string, _ backup.Packing, _ io.Writer) error {
	switch path {
	case "/crash":
		return backup.ErrClosed
	case "/hang":
		<-ctx.Done()
	case "/hour":
		for range 60 {
			time.Sleep(time.Minute)
			storage.ResetStallTimeout(ctx)
		}
	}
	return context.Cause(ctx)
}

func (w *workers) want(sess, opened int) {
	w.t.Helper()
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.open) != sess || w.opened != opened {
		w.t.Errorf("%v are open after %d starts, want %d after %d", w.open, w.opened, sess, opened)
	}
}

func run(t *testing.T, test func(*testing.T, *Service, *workers)) {
	synctest.Test(t, func(t *testing.T) {
		w := &workers{t: t, open: map[uint32]string{}}
		s := New(Deps{
			Browse: w.browse, HasKVM: func() bool { return true },
			Resolve: func(_ context.Context, volid string) (backup.Location, string, error) {
				return backup.Location{Repository: &backup.Repository{}}, volid, nil
			},
		})
		test(t, s, w)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		s.Run(ended)
		w.want(0, w.opened)
	})
}

func download(t *testing.T, s *Service, volid, path string) error {
	return s.Download(t.Context(), volid, path, backup.Plain, io.Discard)
}

func TestSlowListingContinuesAcrossClientRetries(t *testing.T) {
	run(t, func(t *testing.T, s *Service, w *workers) {
		for attempt := 1; attempt <= 3; attempt++ {
			ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
			entries, err := s.List(ctx, "a", "/")
			cancel()
			if errors.Is(err, context.DeadlineExceeded) != (attempt < 3) || attempt == 3 && len(entries) != 1 {
				t.Errorf("attempt %d: got %v, %v", attempt, entries, err)
			}
			time.Sleep(7 * time.Second) // the listing ends between two attempts
		}
		if w.want(1, 1); w.listings != 1 || len(s.listingSlots) != 0 {
			t.Errorf("%d listings ran, and %d are kept", w.listings, len(s.listingSlots))
		}
	})
}

func TestASessionEndsWhenItIsIdleButNotDuringADownload(t *testing.T) {
	run(t, func(t *testing.T, s *Service, w *workers) {
		testutil.Must(t, download(t, s, "a", "/hour"))
		time.Sleep(idleTimeout - time.Second)
		testutil.Must(t, download(t, s, "a", "/"))
		w.want(1, 1)
		time.Sleep(idleTimeout + 2*time.Second)
		w.want(0, 1)
	})
}

func TestANewSessionReplacesOnlyAnIdleOne(t *testing.T) {
	run(t, func(t *testing.T, s *Service, w *workers) {
		var downloads sync.WaitGroup
		for i := range maxSessions {
			downloads.Go(func() { testutil.Must(t, download(t, s, fmt.Sprint(i), "/hour")) })
		}
		synctest.Wait()
		testutil.WantErrorWith(t, download(t, s, "new", "/"), model.ErrBusy, "4 other backups")
		downloads.Wait()
		testutil.Must(t, download(t, s, "new", "/"))
		w.want(maxSessions, maxSessions+1)
	})
}

func TestASessionThatFailsIsOpenedAgain(t *testing.T) {
	run(t, func(t *testing.T, s *Service, w *workers) {
		for range 2 {
			testutil.WantErrorWith(t, download(t, s, "missing", "/"), model.ErrNotFound, "")
			testutil.WantErrorWith(t, download(t, s, "a", "/crash"), backup.ErrClosed, "")
			testutil.WantErrorWith(t, download(t, s, "a", "/hang"), model.ErrUnavailable, "no progress")
		}
		testutil.Must(t, download(t, s, "a", "/"))
		w.want(1, 7)
	})
}
