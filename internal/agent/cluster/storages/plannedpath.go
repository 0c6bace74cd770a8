package storages

import (
	"path"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

// PlannedPath implements api.Storages.
func (s *Service) PlannedPath(volid string) (string, error) {
	set, err := s.Cached()
	if err != nil {
		return "", err
	}
	id, name, _ := strings.Cut(volid, ":")
	st := find(set.All, id)
	switch {
	case st == nil:
		return "", model.Errorf(model.ErrNotFound, "storage '%s' does not exist", id)
	case st.Type == "dir", st.Type == "nfs":
		return filePath(*st, volid, name)
	case strings.Contains(name, "/") || !strings.HasPrefix(name, "vm-") && !strings.HasPrefix(name, "base-"):
	case st.Type == "lvm", st.Type == "lvmthin":
		return path.Join("/dev", st.Group, name), nil
	case st.Type == "zfspool":
		return path.Join("/dev/zvol", st.Pool, name), nil
	}
	return "", model.Errorf(model.ErrNotFound, "volume '%s' does not exist", volid)
}

func filePath(st pveconf.Storage, volid, name string) (string, error) {
	layout, err := dir.NewLayout(dir.Config{Name: st.ID, Path: st.Path, Options: fileOptions(st)})
	switch {
	case err != nil:
		return "", err
	case isSnippet(volid):
		return layout.Snippet(volid)
	case storage.IsBackup(volid) && path.Dir(name) == storage.Backup && path.Clean(name) == name:
		return path.Join(layout.ContentDir(storage.Backup), path.Base(name)), nil
	}
	file, _, err := layout.Parse(volid)
	return file, err
}
