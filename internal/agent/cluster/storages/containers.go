package storages

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Accepts returns model.ErrInvalid unless a storage allows a content type, such as storage.RootDir for the volumes of
// containers, and model.ErrNotFound if it does not exist.
func (s Set) Accepts(name, content string) error {
	i := slices.IndexFunc(s.All, func(x pveconf.Storage) bool { return x.ID == name })
	if i < 0 {
		return model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
	}
	allowed := s.All[i].Content
	if slices.Contains(allowed, content) {
		return nil
	}
	next := slices.DeleteFunc(append(slices.Clone(allowed), content), func(c string) bool { return c == "none" })
	return model.Invalidf("content", "storage %s does not allow content type %s: its content types are %s; "+
		"use another storage, or run `sauh storage set %[1]s --content %[4]s`",
		name, content, cmp.Or(strings.Join(allowed, ","), "none"), strings.Join(next, ","))
}

// TemplateFile returns the path on this node of a container template such as "local:vztmpl/debian.tar.zst". The caller
// checks permissions. Errors: model.ErrInvalid, model.ErrNotFound, model.ErrUnavailable.
func (s Set) TemplateFile(ctx context.Context, volid string) (string, error) {
	name, isVolume := state.VolumeStorage(volid)
	if !isVolume || !storage.IsTemplate(volid) || storage.TemplateFormat(volid) == "" {
		return "", model.Invalidf("ostemplate", "%q is not a container template; use STORAGE:vztmpl/NAME.tar.zst as "+
			"shown by `sauh storage content STORAGE`", volid)
	}
	d, err := s.Driver(name)
	if err != nil {
		return "", err
	}
	files, ok := d.(storage.FileStore)
	if !ok {
		return "", model.Invalidf("ostemplate", "storage %s cannot hold templates; use one of type dir or nfs", name)
	}
	if err := s.Accepts(name, storage.Template); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	return files.FileToImport(ctx, volid)
}

// contentOf implements storage.ContentOf. A guest that is not in the store cache yet counts as a VM, so the creator of
// a container must set storage.Allocation.Content.
func (l *storageLocal) contentOf(id model.VMID) string {
	if l != nil && l.cache != nil && state.KindIn(l.cache.Snapshot(), id) == model.CT {
		return storage.RootDir
	}
	return storage.Images
}

// volumeContent returns the content type of a guest's volume. If the guest does not exist and the storage allows only
// container volumes, it is a container volume.
func (s *Service) volumeContent(set Set, name string, id model.VMID) string {
	if set.Accepts(name, storage.Images) != nil && set.Accepts(name, storage.RootDir) == nil {
		if _, err := (state.Guests{Cache: s.Cache}).Owner(id); errors.Is(err, model.ErrNotFound) {
			return storage.RootDir
		}
	}
	return s.local.contentOf(id)
}

// markContainerVolumes sets the content type of containers' volumes, which drivers cannot tell from VM disks.
func (s *Service) markContainerVolumes(name string, volumes []storage.Volume) {
	set, _ := s.Cached() // the caller has already opened the storage, so the file is valid
	for i, v := range volumes {
		if v.Content == storage.Images {
			volumes[i].Content = s.volumeContent(set, name, v.VMID)
		}
	}
}
