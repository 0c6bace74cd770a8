package storages

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// A storage of type kopia has no driver and no volumes, so all code for guests' disks skips it.

// repositories holds the last known status of backup repositories. The zero value is ready to use.
type repositories struct {
	mu     sync.Mutex
	failed map[string]error // by BackupVersion: the error of the latest listing
}

// repositoryAt returns the location of a repository for the backup engine.
func repositoryAt(st pveconf.Storage, keys secrets, cache string) backup.Location {
	r, to := st.Repository, &backup.Repository{Password: keys[secretPassword], Cache: cache}
	switch r.Backend {
	case pveconf.BackendS3:
		to.S3 = &backup.S3{
			Endpoint: r.Endpoint, Bucket: r.Bucket, Prefix: r.Prefix, Region: r.Region, AccessKey: r.AccessKey,
			SecretKey: keys[secretS3Key], PlainHTTP: r.PlainHTTP,
		}
		if r.RootCA != "" {
			to.S3.RootCA = []byte(r.RootCA)
		}
	case pveconf.BackendSFTP:
		to.SFTP = &backup.SFTP{
			Host: r.Server, Port: r.Port, User: r.User, Path: r.RemotePath, HostKey: r.HostKey,
			Password: keys[secretSSHPassword], PrivateKey: keys[secretSSHKey],
		}
	default:
		to.Path = st.Path
	}
	return backup.Location{Storage: st.ID, Repository: to}
}

func (s *Service) locateRepository(ctx context.Context, st pveconf.Storage) (backup.Location, error) {
	keys := s.storedSecrets(st.ID)
	if err := keys.check(st, fmt.Sprintf("; run `sauh storage set %s --%%s-file FILE`", st.ID)); err != nil {
		return backup.Location{}, model.Errorf(model.ErrUnavailable, "%v", err)
	}
	at := s.RefreshPasswords(repositoryAt(st, keys, s.cacheOf(st)))
	if st.Repository.Backend != pveconf.BackendDir {
		return at, nil
	}
	if _, err := s.repositorySpace(ctx, st, false); err != nil {
		return at, err
	}
	// Like a directory, a repository that is not shared is a separate one on each node. It is created only once: if it
	// is missing later, its disk is probably not mounted.
	record := s.local.repositoryRecord(st)
	if _, err := os.Stat(record); st.Shared || record == "" || err == nil {
		return at, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Profile.Stretch(connectTimeout))
	defer cancel()
	if err := s.Engine().Init(ctx, at); err != nil {
		return at, err
	}
	s.local.recordRepository(st)
	return at, nil
}

// repositoryRecord returns the path of the file that records that this node has created or found the repository in a
// local directory.
func (l *storageLocal) repositoryRecord(st pveconf.Storage) string {
	if l.seenDir == "" {
		return ""
	}
	return l.seenFile(st) + ".repository"
}

func (l *storageLocal) recordRepository(st pveconf.Storage) {
	if record := l.repositoryRecord(st); record != "" && os.MkdirAll(l.seenDir, 0o700) == nil {
		_ = os.WriteFile(record, nil, 0o600) // without it, the next use connects again
	}
}

// repositorySpace checks that the directory of a repository is mounted, and measures it.
func (s *Service) repositorySpace(ctx context.Context, st pveconf.Storage, adding bool) (storage.Capacity, error) {
	st.Files.NoSubdirs = true
	d, err := openDirectory(st, &s.local, adding)
	if err != nil {
		return storage.Capacity{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	return d.Capacity(ctx)
}

// repositoryStatus does not open the repository, which is too expensive for a poll. Servers report no capacity.
func (s *Service) repositoryStatus(ctx context.Context, st pveconf.Storage) (space storage.Capacity, err error) {
	if err = checkUsable(st, s.Node, &s.local); err != nil {
		return space, err
	}
	if st.Repository.Backend == pveconf.BackendDir {
		if space, err = s.repositorySpace(ctx, st, false); err != nil {
			return space, err
		}
	}
	version := s.BackupVersion(st)
	s.repositories.mu.Lock()
	defer s.repositories.mu.Unlock()
	return space, s.repositories.failed[version]
}

// ReportRepository records the result of opening a repository, which is the storage's status from now on.
func (s *Service) ReportRepository(version string, err error) {
	r := &s.repositories
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failed == nil {
		r.failed = map[string]error{}
	}
	if delete(r.failed, version); err != nil {
		r.failed[version] = err
	}
}

// BackupVersion returns a string that changes whenever the settings or secrets for reaching a storage's backups change.
func (s *Service) BackupVersion(st pveconf.Storage) string {
	var version strings.Builder
	version.WriteString(fmt.Sprintln(st.ID, st.Path, st.Server, st.Export, st.Files.BackupDir, st.Repository))
	snap := s.Cache.Snapshot()
	for _, key := range secretKeys(st.ID) {
		kv, _ := snap.Get(key)
		version.WriteString(fmt.Sprintln(kv.ModRevision))
	}
	return version.String()
}

// cacheOf is the cache directory of a repository. A storage that is added again gets another one, since the repository
// may have been replaced meanwhile.
func (s *Service) cacheOf(st pveconf.Storage) string {
	password, _ := s.Cache.Snapshot().Get(secretKey(st.ID, secretPassword))
	r := st.Repository
	sum := sha256.Sum256(fmt.Appendln(nil, password.CreateRevision, st.Path, r.Endpoint, r.Bucket, r.Prefix, r.Server,
		r.Port, r.RemotePath))
	return filepath.Join(s.Caches, fmt.Sprintf("%s-%x", st.ID, sum[:8]))
}

// dropCaches deletes the caches of repositories that have been removed.
func (s *Service) dropCaches() {
	caches, _ := os.ReadDir(s.Caches) // there may be none
	set, err := s.Cached()
	if err != nil || s.Cache.Snapshot().Revision() == 0 {
		return
	}
	for _, c := range caches {
		cache := filepath.Join(s.Caches, c.Name())
		used := func(st pveconf.Storage) bool { return st.Type == pveconf.TypeKopia && s.cacheOf(st) == cache }
		if !slices.ContainsFunc(set.All, used) {
			_ = os.RemoveAll(cache) // the next round retries
		}
	}
}

// sameRepository reports whether two storages name one repository on a server.
func sameRepository(a, b pveconf.Repository) bool {
	switch {
	case a.Backend != b.Backend:
		return false
	case a.Backend == pveconf.BackendS3:
		return strings.EqualFold(a.Endpoint, b.Endpoint) && a.Bucket == b.Bucket &&
			strings.Trim(a.Prefix, "/") == strings.Trim(b.Prefix, "/")
	}
	return a.Backend == pveconf.BackendSFTP && strings.EqualFold(a.Server, b.Server) && a.Port == b.Port &&
		a.User == b.User && a.RemotePath == b.RemotePath
}

func repositoryElsewhereError(st pveconf.Storage) error {
	return model.Invalidf("nodes", "the repository of storage %s cannot be checked from this node; "+
		"run the command on a node that has its directory: %s", st.ID, strings.Join(st.Nodes, ", "))
}
