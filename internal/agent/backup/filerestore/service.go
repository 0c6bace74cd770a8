// Package filerestore lists and downloads single files of backups. It keeps a few backups open for a short time. Each
// of these sessions is a worker process, which does all reading and packing. The package checks no permissions.
//
// Invariant: no session outlives the agent (the per-node daemon), and no two concurrent sessions run as the same Unix
// user. Start reading at [Service.List].
package filerestore

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// maxListings bounds the listings that are in progress or kept for a client's retry. Further requests wait.
	maxListings = 16
	// retryWindow is how long a finished listing waits for the retry of a client that has timed out.
	retryWindow = 30 * time.Second
)

// Deps are the dependencies of [Service].
type Deps struct {
	// Resolve returns the location and the name of a backup.
	Resolve func(ctx context.Context, volid string) (backup.Location, string, error)
	// Browse opens a backup until ctx ends.
	Browse func(
		ctx context.Context, location backup.Location, name string, o backup.BrowseOptions,
	) (backup.Browser, error)
	// Cache is the directory for the image of the libguestfs appliance, the VM that reads guest file systems.
	Cache string
	// HasKVM reports whether VMs can use KVM on this node.
	HasKVM func() bool
}

// Service implements api.BackupFiles. It is safe for concurrent use.
type Service struct {
	Deps
	ctx      context.Context //nolint:containedctx // sessions and listings outlive their requests
	stop     func()
	routines sync.WaitGroup
	// listingSlots is a semaphore with one token for each entry of listings.
	listingSlots chan struct{}

	mu       sync.Mutex
	sessions [maxSessions]*session
	listings map[listingKey]*listing
}

// New returns a new [Service]. See [Service.Run].
func New(d Deps) *Service {
	s := &Service{Deps: d, listingSlots: make(chan struct{}, maxListings), listings: map[listingKey]*listing{}}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s
}

// Run closes all sessions when ctx ends.
func (s *Service) Run(ctx context.Context) {
	<-ctx.Done()
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.routines.Wait()
}

// Stat implements api.BackupFiles.
func (s *Service) Stat(ctx context.Context, volid, path string) (e backup.Entry, err error) {
	err = s.use(ctx, volid, func(ctx context.Context, b backup.Browser) (err error) {
		e, err = b.Stat(ctx, path)
		return err
	})
	return e, err
}

// Download implements api.BackupFiles.
func (s *Service) Download(ctx context.Context, volid, path string, format backup.Packing, w io.Writer) error {
	return s.use(ctx, volid, func(ctx context.Context, b backup.Browser) error {
		return b.Download(ctx, path, format, w)
	})
}

type listingKey struct{ volid, path string }

// listing is one call of Browser.List. entries and err may be read once done is closed.
type listing struct {
	done    chan struct{}
	entries []backup.Entry
	err     error
}

// List implements api.BackupFiles.
func (s *Service) List(ctx context.Context, volid, path string) ([]backup.Entry, error) {
	key := listingKey{volid, path}
	l, err := s.listingOf(ctx, key)
	if err != nil {
		return nil, err
	}
	select {
	case <-l.done:
		s.forget(key, l.done)
		return l.entries, l.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// listingOf joins or starts a listing.
func (s *Service) listingOf(ctx context.Context, key listingKey) (*listing, error) {
	s.mu.Lock()
	l := s.listings[key]
	s.mu.Unlock()
	if l != nil {
		return l, nil
	}
	select {
	case s.listingSlots <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if l = s.listings[key]; l != nil {
		<-s.listingSlots
		return l, nil
	}
	done := make(chan struct{})
	l = &listing{done: done}
	s.listings[key] = l
	go func() { // this goroutine ends with its session, for which Run waits
		l.err = s.use(s.ctx, key.volid, func(ctx context.Context, b backup.Browser) (err error) {
			l.entries, err = b.List(ctx, key.path)
			return err
		})
		// the caller would mistake this for its own timeout, and retry forever
		if errors.Is(l.err, context.DeadlineExceeded) {
			l.err = model.Errorf(model.ErrUnavailable, "%v", l.err)
		}
		close(done)
		time.AfterFunc(retryWindow, func() { s.forget(key, done) })
	}()
	return l, nil
}

// forget removes a finished listing. It identifies the listing by its done channel, so that the timer that calls it
// does not keep the entries in memory.
func (s *Service) forget(key listingKey, done chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if current := s.listings[key]; current != nil && current.done == done {
		delete(s.listings, key)
		<-s.listingSlots
	}
}
