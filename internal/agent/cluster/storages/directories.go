package storages

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

func fileOptions(s pveconf.Storage) dir.Options {
	o := s.Files
	return dir.Options{
		Format: storage.Format(o.Format), Preallocation: o.Preallocation,
		ISODir: o.ISODir, ImportDir: o.ImportDir, SnippetDir: o.SnippetDir, TemplateDir: o.TemplateDir,
		BackupDir: o.BackupDir,
	}
}

// seenFile returns the path of the file that records that this node has seen a storage's directory.
func (l *storageLocal) seenFile(s pveconf.Storage) string {
	if l.seenDir == "" {
		return ""
	}
	return filepath.Join(l.seenDir, fmt.Sprintf("%x", sha256.Sum256([]byte(s.ID+"\n"+s.Path))))
}

// creation returns the directories that this node creates at its first use of a directory storage. For a shared
// storage, only the node that adds it creates any: if another node does not see the directory, it is not mounted there.
// For the same reason, other nodes create the directory of a local storage only if its section sets create-base-path.
func (l *storageLocal) creation(s pveconf.Storage, adding bool) dir.Creation {
	if s.Shared && !adding {
		return dir.Creation{}
	}
	base := !s.Files.NoBasePath && (adding || s.Files.BasePathSet)
	return dir.Creation{Record: l.seenFile(s), Base: base, Subdirs: !s.Files.NoSubdirs}
}

// withNewDirectory sets create-base-path on a new local storage whose directory does not exist yet, so that every node
// creates it.
func withNewDirectory(s pveconf.Storage) (pveconf.Storage, error) {
	if !isDirectory(s) || s.Shared || s.Files.BasePathSet {
		return s, nil
	}
	missing := make(chan bool, 1)
	go func() { // the path may be on a mount that hangs
		_, err := os.Stat(s.Path)
		missing <- errors.Is(err, fs.ErrNotExist)
	}()
	select {
	case isMissing := <-missing:
		if isMissing {
			const key = "create-base-path"
			return pveconf.StorageFromSection(withKeys(s.Section, []string{key}, map[string]string{key: "1"}))
		}
	case <-time.After(time.Second):
	}
	return s, nil
}

// forgetDirectories deletes the records of removed storages, so that one that is added again starts afresh.
func (s *Service) forgetDirectories() {
	set, err := s.Cached()
	if err != nil || s.Cache.Snapshot().Revision() == 0 {
		return
	}
	records, _ := os.ReadDir(s.local.seenDir) // there may be none
	for _, r := range records {
		file := filepath.Join(s.local.seenDir, r.Name())
		owns := func(x pveconf.Storage) bool {
			return s.local.seenFile(x) == file || s.local.repositoryRecord(x) == file || s.local.mountFile(x) == file
		}
		if !slices.ContainsFunc(set.All, owns) {
			_ = os.Remove(file) // the next round retries
		}
	}
}
