package images

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// cache is a storage on which this node can keep copies of catalog images.
type cache struct {
	pveconf.Storage
	volumes []storage.Volume
	err     error // from listing the volumes
}

// caches lists the storages that allow one of the kinds of images, shared ones first.
func (s *Service) caches(ctx context.Context, kinds ...string) ([]cache, error) {
	set, err := s.Storages.Cached()
	if err != nil {
		return nil, err
	}
	var shared, local []cache
	for _, st := range set.All {
		d, _ := set.Driver(st.ID) // nil if this node cannot use it
		_, keepsFiles := d.(storage.FileStore)
		_, unmounted := d.(storage.Fileless) // nothing can be imported from it
		allows := func(kind string) bool { return slices.Contains(st.Content, catalog.Content(kind)) }
		switch {
		case !keepsFiles || unmounted || !slices.ContainsFunc(kinds, allows):
		case st.Shared:
			shared = append(shared, cache{Storage: st})
		default:
			local = append(local, cache{Storage: st})
		}
	}
	all := append(shared, local...)
	var wg sync.WaitGroup
	for i := range all { // in parallel, because one may hang
		wg.Go(func() { all[i].volumes, all[i].err = s.Storages.Content(ctx, all[i].ID) })
	}
	wg.Wait()
	return all, nil
}

// copiesOf returns the volume IDs of an image's cached copies. The current version comes first if it is known, and the
// others follow from newest to oldest.
func copiesOf(image catalog.Image, caches []cache) []string {
	var copies []storage.Volume
	for _, c := range caches {
		for _, v := range c.volumes {
			if v.Content == catalog.Content(image.Kind) && image.HasCopy(path.Base(v.ID)) {
				copies = append(copies, v)
			}
		}
	}
	current := image.CopyName()
	outdated := func(v storage.Volume) int {
		if path.Base(v.ID) == current {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(copies, func(a, b storage.Volume) int {
		return cmp.Or(outdated(a)-outdated(b), cmp.Compare(b.Changed, a.Changed))
	})
	ids := make([]string, len(copies))
	for i, v := range copies {
		ids[i] = v.ID
	}
	return ids
}

// chooseStorage returns the storage for a download: preferred if it is usable, and otherwise the first usable one.
func (s *Service) chooseStorage(caches []cache, kind, preferred string) (string, error) {
	for _, wanted := range []string{preferred, ""} {
		for _, c := range caches {
			if c.err == nil && (c.ID == wanted || wanted == "") {
				return c.ID, nil
			}
		}
	}
	if len(caches) > 0 {
		return "", caches[0].err
	}
	return "", s.noStorage(kind)
}

func (s *Service) noStorage(kind string) error {
	content := catalog.Content(kind)
	remedy := "add one with `sauh pvesm add dir NAME --path PATH --content " + content + "`"
	set, _ := s.Storages.Cached() // the caller has already handled this error
	for _, st := range set.All {
		if st.Type == "dir" && set.Uses(st) && !st.Disable && !slices.Contains(st.Content, content) {
			remedy = "run `sauh pvesm set " + st.ID + " --content " +
				strings.Join(append(slices.DeleteFunc(slices.Clone(st.Content), isNone), content), ",") + "`"
			break
		}
	}
	return model.Errorf(model.ErrInvalid, "node %s has no mounted storage with content type %s to keep the image; %s",
		s.Node, content, remedy)
}

func isNone(content string) bool { return content == "none" }
