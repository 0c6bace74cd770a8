package hybrid

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/host/sys"
)

// The files that a node has in its data directory while it is a client of the voters, not an etcd member.
const (
	// clientMarker is a file whose presence means that the directory holds no voting member. If the node became a
	// client because its store was damaged, the file describes the damage.
	clientMarker = "client"
	cacheFile    = "cache"
)

// DamagedSuffix is appended to the name of a damaged data directory when it is moved out of the way.
const DamagedSuffix = ".damaged"

// MarkClient makes [Open] start the store in dir as a client.
func MarkClient(dir string) error { return markClient(dir, "") }

// IsClient reports whether dir is that of a client.
func IsClient(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, clientMarker))
	return err == nil
}

func markClient(dir, damage string) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		err = sys.WriteFile(filepath.Join(dir, clientMarker), []byte(damage))
	}
	if err != nil {
		return fmt.Errorf("record that this node has no vote: %w", err)
	}
	return discardMember(dir)
}

// discardMember deletes the member's files from a client's directory.
func discardMember(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() != clientMarker && e.Name() != cacheFile {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// markMember durably removes the client's files.
func markMember(dir string) error {
	for _, name := range []string{clientMarker, cacheFile} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// setAside renames a damaged directory, replacing an earlier damaged one, and creates a client's directory in its
// place.
func setAside(dir, damage string) error {
	if _, err := os.Lstat(dir); err == nil {
		if err := os.RemoveAll(dir + DamagedSuffix); err != nil {
			return err
		}
		if err := os.Rename(dir, dir+DamagedSuffix); err != nil {
			return fmt.Errorf("set the damaged store aside: %w", err)
		}
	}
	return markClient(dir, damage)
}
