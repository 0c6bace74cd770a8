package images

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/imagesource"
	"sauh.dev/sauh/internal/vm/osimage"
)

const (
	// listTimeout bounds the wait of a listing for the sources, and again for the storages.
	listTimeout = 4 * time.Second
	// requestTimeout bounds other requests to a source. It is shorter than the timeout of a forwarded request.
	requestTimeout = 20 * time.Second
	// A listing fetches an index again when it is older than maxAge, or when retryAfter has passed since a failure.
	maxAge, retryAfter = 10 * time.Minute, time.Minute
)

type logFunc = func(format string, args ...any)

// Deps are the dependencies of [Service].
type Deps struct {
	Node string
	// Dir keeps the sources' indexes, unfinished downloads and builds.
	Dir      string
	Builtin  []catalog.Source
	Store    store.Store
	Cache    *storecache.Cache
	Tasks    *task.List
	Storages *storages.Service
	Files    *storages.Files
	// Build returns the path of a Debian image of a kind.
	Build func(ctx context.Context, kind string, o osimage.Options) (string, error)
}

// Service implements [Catalog], api.Images and api.ImageSources.
type Service struct {
	Deps

	mu       sync.Mutex
	failures map[string]failure       // by failureKey
	pulls    map[string]chan struct{} // by image; closed when the pull ends
}

// failure is the last failed attempt to read a source's index.
type failure struct {
	at  time.Time
	err error
}

func failureKey(s catalog.Source) string { return s.Name + " " + s.URL + " " + string(s.Key) }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d, failures: map[string]failure{}, pulls: map[string]chan struct{}{}}
}

// client returns a client that uses http_proxy from datacenter.cfg. `sauh doctor` reports an invalid setting.
func (s *Service) client(logf logFunc) imagesource.Client {
	proxy, _ := state.DatacenterIn(s.Cache.Snapshot()).HTTPProxy()
	return imagesource.Client{Dir: s.Dir, Proxy: proxy, Log: logf, Fetched: s.publishListed}
}

// fetch reads a source's index, and remembers a failure.
func (s *Service) fetch(ctx context.Context, source catalog.Source) ([]catalog.Image, error) {
	images, err := s.client(nil).Fetch(ctx, source)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		delete(s.failures, failureKey(source))
	} else if !errors.Is(ctx.Err(), context.Canceled) {
		s.failures[failureKey(source)] = failure{time.Now(), err}
	}
	return images, err
}

// failureOf returns the zero value if the index was read after the last failure.
func (s *Service) failureOf(source catalog.Source, read time.Time) failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.failures[failureKey(source)]; f.at.After(read) {
		return f
	}
	return failure{}
}

// offered returns the images of all enabled sources, in their order of precedence. It first refreshes the outdated
// indexes of the sources that an administrator has added and, if refreshBuiltin is set, those of the built-in ones.
func (s *Service) offered(ctx context.Context, refreshBuiltin bool) ([]catalog.Image, error) {
	sources, err := s.sources()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	lists := make([][]catalog.Image, len(sources))
	var wg sync.WaitGroup
	for i, source := range sources {
		if source.Disabled {
			continue
		}
		var read time.Time
		lists[i], read, _ = s.client(nil).Saved(source)
		recent := time.Since(read) < maxAge || time.Since(s.failureOf(source, read).at) < retryAfter
		if recent || source.Builtin && !refreshBuiltin {
			continue
		}
		wg.Go(func() {
			if images, err := s.fetch(ctx, source); err == nil {
				lists[i] = images
			}
		})
	}
	wg.Wait()
	return slices.Concat(lists...), nil
}

// Images implements api.Images.
func (s *Service) Images(ctx context.Context) ([]api.Image, error) {
	all, err := s.offered(ctx, false)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(all, func(a, b catalog.Image) int {
		return cmp.Or(catalog.CompareVersions(a.Name, b.Name), strings.Compare(a.Name, b.Name),
			strings.Compare(a.Kind, b.Kind))
	})
	all = slices.CompactFunc(all, func(a, b catalog.Image) bool { return a.Name == b.Name && a.Kind == b.Kind })
	return s.rows(ctx, all...)
}

func (s *Service) rows(ctx context.Context, images ...catalog.Image) ([]api.Image, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	caches, err := s.caches(ctx, catalog.VM, catalog.CT)
	rows := make([]api.Image, len(images))
	for n, i := range images {
		rows[n] = api.Image{
			Name: i.Name, Kind: i.Kind, Title: i.Title, Source: i.Source, User: i.User, NoSSH: i.NoSSH, CPU: i.CPU,
			Cached: copiesOf(i, caches),
		}
	}
	return rows, err
}

// Find implements [Catalog].
func (s *Service) Find(ctx context.Context, name string, kind model.GuestKind) (api.Image, error) {
	image, err := s.find(ctx, name, kind.Type())
	if err != nil {
		return api.Image{}, err
	}
	rows, err := s.rows(ctx, image)
	return rows[0], err
}

// find looks up an image. It contacts the sources only if the saved indexes do not have it.
func (s *Service) find(ctx context.Context, name, kind string) (catalog.Image, error) {
	sources, err := s.sources()
	if err != nil {
		return catalog.Image{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c := s.client(nil)
	image, err := c.FindSaved(ctx, sources, name, kind)
	if errors.Is(err, model.ErrNotFound) {
		ctx, cancel := context.WithTimeout(ctx, listTimeout)
		defer cancel()
		if added, err := c.Find(ctx, sources, name, kind); err == nil {
			return added, nil
		}
	}
	return image, err
}
