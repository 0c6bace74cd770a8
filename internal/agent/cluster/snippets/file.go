package snippets

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// file describes this node's file for a snippet volume. The zero value means that there is none.
type file struct {
	content
	// stamp changes when the file is edited or touched.
	stamp string
}

func (f file) exists() bool { return f.stamp != "" }

// cachedFile avoids reading a file again while its inode is unchanged.
type cachedFile struct {
	file
	inode   uint64
	changed time.Time
}

// stableAge is how old a file's ctime must be before its digest is cached, because two writes within one tick of the
// file system's clock leave the same ctime.
const stableAge = 2 * time.Second

// find returns a snippet's storage and its name there, or zero values.
func find(set storages.Set, volume string) (pveconf.Storage, string) {
	id, name, _ := strings.Cut(volume, ":")
	if name, ok := strings.CutPrefix(name, storage.Snippets+"/"); ok && filepath.IsLocal(name) {
		for _, st := range set.All {
			if st.ID == id {
				return st, name
			}
		}
	}
	return pveconf.Storage{}, ""
}

// localPath returns the path of a snippet on a directory storage that is not shared, and "" for any other volume.
func localPath(set storages.Set, volume string) string {
	st, name := find(set, volume)
	if st.Type != "dir" || st.Shared {
		return ""
	}
	return filepath.Join(st.SnippetsPath(), name)
}

// inspect returns this node's file of a local snippet. A node that cannot use the storage has none.
func (s *Service) inspect(ctx context.Context, set storages.Set, volume string) (file, error) {
	return onStorage(ctx, s, set, volume, func(path string) (file, error) {
		info, err := os.Stat(path)
		if err != nil || !info.Mode().IsRegular() {
			return file{}, err
		}
		stat, _ := info.Sys().(*syscall.Stat_t)
		now := cachedFile{inode: stat.Ino, changed: time.Unix(stat.Ctim.Unix())}
		entry, _ := s.digests.Load(path)
		if was, ok := entry.(cachedFile); ok && was.inode == now.inode && was.changed.Equal(now.changed) {
			return was.file, nil
		}
		cacheable := time.Since(now.changed) > stableAge
		now.content = content{Size: info.Size(), Executable: info.Mode()&0o111 != 0}
		if !now.tooLarge() {
			data, err := readFile(path)
			if err != nil {
				return file{}, err
			}
			now.Size, now.Digest = int64(len(data)), digest(data)
		}
		now.stamp = fmt.Sprintf("%d %t %.16s", info.ModTime().UnixNano(), now.Executable, now.Digest)
		if cacheable {
			s.digests.Store(path, now)
		}
		return now.file, nil
	})
}

// onStorage calls f with a snippet's path, and gives up if the storage hangs. A missing file gives the zero value.
func onStorage[T any](
	ctx context.Context, s *Service, set storages.Set, volume string, f func(path string) (T, error),
) (none T, _ error) {
	st, _ := find(set, volume)
	if st.Disable || !set.Uses(st) {
		return none, nil
	}
	// half, so that a caller with the full timeout still has time to use the stored copy
	ctx, cancel := context.WithTimeout(ctx, set.Timeout()/2)
	defer cancel()
	value, err := storage.CallUnlessHung(ctx, s.Storages.BlockedCalls(), st.ID+" snippet copy",
		func() (T, error) { return f(localPath(set, volume)) },
		func(cause error) error {
			return storage.Unreachablef("storage '%s' does not respond: %v", st.ID, cause)
		})
	if errors.Is(err, fs.ErrNotExist) {
		return none, nil
	}
	return value, err
}

// readFile reads at most one byte more than a snippet can have.
func readFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // it may have been replaced by a pipe
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, storage.MaxSnippet+1))
}

func digest(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }
