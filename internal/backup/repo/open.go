package repo

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/content"
	"github.com/kopia/kopia/repo/format"
	"github.com/kopia/kopia/repo/maintenance"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

const (
	// packSize is kopia's minimum. Each thread of a backup can hold a pack in memory.
	packSize = 10 << 20
	// cacheSize limits each of kopia's caches of metadata and data. The index is cached completely.
	cacheSize = 128 << 20
	// temporaryCache starts the name of a cache that is used once.
	temporaryCache = "temporary-"
	// client is the user and host of every node, as kopia sees them.
	client = "sauh"
)

// settings are the parameters that tests override.
type settings struct {
	// timeout is how long a target may be unresponsive, and retryDelay the delay before the first retry.
	timeout, retryDelay time.Duration
	// waitOutOutages retries a request that fails immediately until the timeout, instead of only minAttempts times.
	waitOutOutages bool
	now            func() time.Time
	safety         maintenance.SafetyParameters
	wrap           func(backend) backend
}

func defaults() settings {
	return settings{
		timeout:        time.Minute, // a NAS may have to spin up its disks
		retryDelay:     500 * time.Millisecond,
		waitOutOutages: true,
		now:            time.Now,
		safety:         maintenance.SafetyFull,
		wrap:           func(b backend) backend { return b },
	}
}

// Init creates a repository in an empty location, or checks the password of the one that is there. It creates a missing
// directory, but not a bucket. It overwrites nothing, and returns model.ErrExists for a location with other files.
func Init(ctx context.Context, at backup.Repository) error { return initialize(ctx, at, defaults()) }

// Open opens an existing repository and writes nothing to it. It returns backup.ErrPassword for a wrong password, and
// model.ErrUnavailable if the location has no repository.
func Open(ctx context.Context, at backup.Repository) (backup.Target, error) {
	t, err := open(ctx, at, defaults())
	if err != nil {
		return nil, err
	}
	return t, nil
}

func newStore(at backup.Repository, set settings) (*store, error) {
	if at.Password == "" {
		return nil, model.Invalidf("password", "a repository requires a password")
	}
	s := &store{
		settings:    set,
		failFast:    at.FailFast,
		uploadSlots: make(chan struct{}, uploads),
		decoders:    make(chan struct{}, min(runtime.GOMAXPROCS(0), maxThreads)),
	}
	var err error
	switch {
	case at.S3 != nil:
		s.location = "s3://" + path.Join(at.S3.Endpoint, at.S3.Bucket, at.S3.Prefix)
		s.backend, err = newBucket(*at.S3, set.timeout)
	case at.SFTP != nil:
		s.location = "sftp://" + path.Join(sftpAddress(*at.SFTP), at.SFTP.Path)
		s.backend, err = newSFTP(*at.SFTP, set.timeout)
	default:
		s.location = at.Path
		s.backend, err = newDirectory(at.Path, set.timeout)
	}
	if err != nil {
		return nil, err
	}
	s.backend = set.wrap(s.backend)
	return s, nil
}

func initialize(ctx context.Context, at backup.Repository, set settings) error {
	return withFormat(ctx, at, set, func(ctx context.Context, s *store) error {
		_, err := s.get(ctx, format.KopiaRepositoryBlobID, 0, -1)
		if errors.Is(err, blob.ErrBlobNotFound) {
			err = kopia.Initialize(ctx, creator{s}, &kopia.NewRepositoryOptions{
				BlockFormat: format.ContentFormat{
					Hash:              "BLAKE3-256-128",
					MutableParameters: format.MutableParameters{MaxPackSize: packSize},
				},
			}, at.Password)
			if !errors.Is(err, blob.ErrBlobAlreadyExists) {
				return err
			}
		} else if err != nil {
			return err
		}
		_, err = s.unlock(ctx, at, s)
		return err
	})
}

func open(ctx context.Context, at backup.Repository, set settings) (*target, error) {
	s, err := newStore(at, set)
	if err != nil {
		return nil, err
	}
	t := &target{store: s}
	if err := s.run(ctx, func(ctx context.Context) error { return t.connect(ctx, at) }); err != nil {
		s.backend.close()
		return nil, err
	}
	return t, nil
}

// target is an open repository.
type target struct {
	store    *store
	password string
	cache    string
	repo     kopia.DirectRepository
	// reading is held by each random read. Closing unmaps kopia's index, so it must wait for them.
	reading sync.RWMutex
	closed  bool // guarded by reading
}

func (t *target) Close() error {
	t.reading.Lock()
	defer t.reading.Unlock()
	t.closed = true
	defer t.store.backend.close()
	return t.repo.Close(context.Background())
}

// connect opens the repository with a cache below at.Cache.
func (t *target) connect(ctx context.Context, at backup.Repository) error {
	if !filepath.IsAbs(at.Cache) {
		return fmt.Errorf("the cache directory %q is not an absolute path", at.Cache)
	}
	operationOf(ctx).meter(ctx, model.PhaseLoadIndex)
	id, err := t.store.loadFormat(ctx)
	if err != nil {
		return err
	}
	t.cache = selectCache(at.Cache, id, t.store.format[format.KopiaRepositoryBlobID])
	err = t.store.tryPasswords(at, func(password string) error {
		t.password = password
		return t.openKopia(ctx)
	})
	if !errors.Is(err, backup.ErrCorrupt) {
		return err
	}
	// Either the repository or the cache is damaged. In the first case, the cache may have the only intact index.
	if err := t.withoutCache(ctx, func(*target) error { return nil }); err != nil {
		return err
	}
	if err := os.RemoveAll(t.cache); err != nil {
		return err
	}
	return t.openKopia(ctx)
}

// selectCache returns the repository's cache below caches, and deletes the abandoned ones.
//
// Its name depends on the ID, because the location may have had another repository before. It also depends on the
// format blob, which kopia keeps there: processes from before and after a change of the password need different ones.
func selectCache(caches string, id, formatBlob []byte) string {
	prefix, version := hex.EncodeToString(id[:8]), sha256.Sum256(formatBlob)
	cache := filepath.Join(caches, prefix+"-"+hex.EncodeToString(version[:4]))
	_, missing := os.Stat(cache)
	entries, _ := os.ReadDir(caches) // errors only cost space or a download
	for _, e := range entries {
		other := filepath.Join(caches, e.Name())
		if other == cache {
			continue
		}
		if missing != nil && strings.HasPrefix(e.Name(), prefix) {
			inheritIndexes(other, cache)
		}
		// A process that uses a cache replaces the format blob in it every 15 minutes.
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > abandonedAfter {
			_ = os.RemoveAll(other)
		}
	}
	return cache
}

// inheritIndexes links the index files of one cache into another. kopia downloads those that are missing.
func inheritIndexes(from, to string) {
	from, to = filepath.Join(from, "indexes"), filepath.Join(to, "indexes")
	files, _ := os.ReadDir(from)
	_ = os.MkdirAll(to, 0o700)
	for _, f := range files {
		_ = os.Link(filepath.Join(from, f.Name()), filepath.Join(to, f.Name()))
	}
}

// withoutCache calls f with the repository as a new node would see it.
func (t *target) withoutCache(ctx context.Context, f func(*target) error) error {
	caches := filepath.Dir(t.cache)
	if err := os.MkdirAll(caches, 0o700); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(caches, temporaryCache)
	if err != nil {
		return err
	}
	fresh := &target{store: t.store, password: t.password, cache: dir}
	if err = fresh.openKopia(ctx); err == nil {
		err = errors.Join(f(fresh), fresh.repo.Close(ctx))
	}
	return errors.Join(err, os.RemoveAll(dir))
}

type storeKey struct{}

// register makes kopia take its storage from the context, so that no secret is written to its configuration file.
var register = sync.OnceFunc(func() { //nolint:gochecknoglobals // kopia's registry is global
	fromContext := func(ctx context.Context, _ *struct{}, _ bool) (blob.Storage, error) {
		return ctx.Value(storeKey{}).(*store), nil
	}
	blob.AddSupportedStorage(storeType, struct{}{}, fromContext)
})

func (t *target) openKopia(ctx context.Context) error {
	register()
	file := filepath.Join(t.cache, "config.json")
	if err := t.writeConfig(file); err != nil {
		return fmt.Errorf("prepare the repository's cache: %w", err)
	}
	opened, err := kopia.Open(context.WithValue(ctx, storeKey{}, t.store), file, t.password, &kopia.Options{
		TimeNowFunc:          t.store.settings.now,
		DisableRepositoryLog: true,
		DoNotWaitForUpgrade:  true,
		OnFatalError:         func(error) {}, // the default exits, and the request fails anyway
	})
	// The key derivation's 64 MiB would otherwise double the size to which the heap grows.
	runtime.GC()
	if errors.Is(err, kopia.ErrInvalidPassword) {
		return err
	} else if err != nil {
		return t.indexError(ctx, err)
	}
	t.repo = opened.(kopia.DirectRepository)
	if !t.repo.ContentReader().SupportsContentCompression() {
		return errors.Join(t.store.explain(errOldFormat), t.repo.Close(ctx))
	}
	return nil
}

func (t *target) writeConfig(file string) error {
	if err := t.makeCache(); err != nil {
		return err
	}
	config, err := json.Marshal(kopia.LocalConfig{
		Storage: new(t.store.ConnectionInfo()),
		Caching: &content.CachingOptions{
			CacheDirectory:             t.cache,
			ContentCacheSizeBytes:      cacheSize,
			ContentCacheSizeLimitBytes: cacheSize,
			MetadataCacheSizeBytes:     cacheSize,
		},
		// A negative duration reads the format from the target.
		Hostname: client, Username: client, FormatBlobCacheDuration: -1,
	})
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(file); err == nil && string(old) == string(config) {
		return nil
	}
	return sys.WriteFile(file, config)
}

// makeCache creates the one directory of its cache that kopia would wait for forever.
func (t *target) makeCache() error { return os.MkdirAll(filepath.Join(t.cache, "own-writes"), 0o700) }

// keepCache repeats makeCache until stop is called, because the cache may be deleted at any time.
func (t *target) keepCache() (stop func()) {
	return repeat(time.Second, func() { _ = t.makeCache() }) // kopia reports a cache that it cannot use
}

// repeat calls f after each interval until stop is called.
func repeat(interval time.Duration, f func()) (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(interval):
				f()
			}
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// run calls f as an operation, with the current catalog.
func (t *target) run(ctx context.Context, f func(context.Context, *catalog) error) error {
	defer t.keepCache()()
	return t.store.run(ctx, func(ctx context.Context) error {
		c, err := t.loadCatalog(ctx)
		if err != nil {
			return err
		}
		return f(ctx, c)
	})
}

// indexError explains why kopia could not load the index. A failure of the target has ended ctx.
func (t *target) indexError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, new(*fs.PathError)):
		return fmt.Errorf("use the repository's cache: %w", err)
	case errors.Is(err, kopia.ErrRepositoryUnavailableDueToUpgradeInProgress):
		return t.store.explain(err)
	}
	return corruptf("the index of repository %s is damaged (%v): restore the file from a copy, "+
		"or use \"kopia index recover\"", t.store.location, err)
}

func corruptf(format string, args ...any) error {
	return model.Errorf(backup.ErrCorrupt, format, args...)
}
