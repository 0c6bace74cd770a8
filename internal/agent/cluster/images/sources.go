package images

import (
	"context"
	"encoding/base64"
	"errors"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage/imagesource"
)

// SourcesKey is the store key of images.cfg.
const SourcesKey = model.ConfigPrefix + catalog.File

// ValidateFile checks images.cfg when it is written as a file.
func ValidateFile(_, next []byte) error {
	builtin := catalog.Builtin()
	sources, err := catalog.ParseSources(next, builtin)
	if err != nil {
		return err
	}
	for _, source := range sources {
		if source.Key != nil {
			if _, err := imagesource.ParseKey(source.Key); err != nil {
				return err
			}
		}
	}
	f, err := pveconf.ParseSections([]byte(strings.TrimPrefix(string(next), "\ufeff")))
	for _, section := range f.Sections {
		if section.Type == catalog.TypeBuiltin && indexOf(builtin, section.ID) < 0 {
			return &model.InvalidError{
				Param: "name", Line: section.Line,
				Msg: "no built-in source is named " + section.ID + "; see `sauh image source list`",
			}
		}
	}
	return err
}

func indexOf(sources []catalog.Source, name string) int {
	return slices.IndexFunc(sources, func(s catalog.Source) bool { return s.Name == name })
}

// sources returns all sources in their order of precedence.
func (s *Service) sources() ([]catalog.Source, error) {
	file, _ := s.Cache.Snapshot().Get(SourcesKey)
	all, err := catalog.ParseSources(file.Value, s.Builtin)
	for i, source := range all {
		if source.Type == catalog.TypeBuilder {
			all[i].Images = buildable(source)
		} else if source.HasIndex() {
			all[i].Listed = s.listed(source)
		}
	}
	return all, state.InFile(SourcesKey, err)
}

func (s *Service) source(name string) (catalog.Source, error) {
	all, err := s.sources()
	if err != nil {
		return catalog.Source{}, err
	}
	if i := indexOf(all, name); i >= 0 {
		return all[i], nil
	}
	return catalog.Source{}, noSource(name)
}

func noSource(name string) error {
	return model.Errorf(model.ErrNotFound, "image source %q does not exist; see `sauh image source list`", name)
}

// ImageSources implements api.ImageSources.
func (s *Service) ImageSources(ctx context.Context) ([]api.ImageSource, error) {
	if _, err := s.offered(ctx, false); err != nil {
		return nil, err
	}
	all, err := s.sources()
	rows := make([]api.ImageSource, len(all))
	for i, source := range all {
		images, read, _ := s.client(nil).Saved(source)
		rows[i] = api.ImageSource{
			Name: source.Name, Type: source.Type, URL: source.URL, Keys: imagesource.Fingerprints(source.Key),
			Comment: source.Comment, Builtin: source.Builtin, Disabled: source.Disabled, Images: len(images),
			Updated: max(0, read.Unix()),
		}
		if err := s.failureOf(source, read).err; err != nil && !source.Disabled {
			rows[i].Error = err.Error()
		}
	}
	return rows, err
}

// AddImageSource implements api.ImageSources.
func (s *Service) AddImageSource(ctx context.Context, name, typ string, settings map[string]string) error {
	return s.edit(ctx, "add image source "+name, name, func(f *pveconf.SectionFile) error {
		if state.FindSection(*f, "", name) >= 0 || indexOf(s.Builtin, name) >= 0 {
			return model.Errorf(model.ErrExists, "image source %s already exists; choose another name", name)
		}
		f.Sections = append(f.Sections, pveconf.Section{Type: typ, ID: name})
		return apply(&f.Sections[len(f.Sections)-1], api.Edit{Set: settings})
	})
}

// ChangeImageSource implements api.ImageSources.
func (s *Service) ChangeImageSource(ctx context.Context, name string, e api.Edit) error {
	return s.edit(ctx, "change image source "+name, name, func(f *pveconf.SectionFile) error {
		if state.FindSection(*f, "", name) < 0 {
			if indexOf(s.Builtin, name) < 0 {
				return noSource(name)
			}
			f.Sections = append(f.Sections, pveconf.Section{Type: catalog.TypeBuiltin, ID: name})
		}
		return apply(&f.Sections[state.FindSection(*f, "", name)], e)
	})
}

// RemoveImageSource implements api.ImageSources.
func (s *Service) RemoveImageSource(ctx context.Context, name string) error {
	if indexOf(s.Builtin, name) >= 0 {
		return model.Errorf(model.ErrInvalid,
			"image source %s is built in; run `sauh image source set %[1]s --disable`", name)
	}
	return s.edit(ctx, "remove image source "+name, name, func(f *pveconf.SectionFile) error {
		i := state.FindSection(*f, "", name)
		if i < 0 {
			return noSource(name)
		}
		f.Sections = slices.Delete(f.Sections, i, i+1)
		return nil
	})
}

// apply edits a section, and stores its key on one line.
func apply(section *pveconf.Section, e api.Edit) error {
	if text, ok := e.Set["key"]; ok {
		key, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			key = []byte(text)
		}
		if key, err = imagesource.ParseKey(key); err != nil {
			return err
		}
		e.Set = maps.Clone(e.Set)
		e.Set["key"] = base64.StdEncoding.EncodeToString(key)
	}
	return state.ApplyEdit(section, e, catalog.SourceOf)
}

// edit changes images.cfg after it has tested the resulting source.
func (s *Service) edit(ctx context.Context, what, name string, change func(*pveconf.SectionFile) error) error {
	e := state.SectionEdit{What: what, Key: SourcesKey, Change: change, Check: func(_, next []byte) error {
		_, err := catalog.ParseSources(next, s.Builtin)
		return err
	}}
	file, _ := s.Cache.Snapshot().Get(SourcesKey)
	next, err := e.Apply(file.Value)
	if err != nil {
		return err
	}
	c, share := s.client(nil), func() {}
	c.Fetched = func(_ context.Context, source catalog.Source, images []catalog.Image) {
		share = func() { s.publishListed(ctx, source, images) } // deferred until the source has been saved
	}
	if err := s.testSource(ctx, c, next, name); err != nil {
		return err
	}
	if err := state.EditSections(ctx, s.Store, e); err != nil {
		return err
	}
	share()
	if err := state.AwaitCached(ctx, s.Store, s.Cache, SourcesKey); err != nil {
		return err
	}
	s.pruneListed(ctx)
	return nil
}

// testSource fetches the index of the named source in file, unless the source was already enabled with the same URL and
// key.
func (s *Service) testSource(ctx context.Context, c imagesource.Client, file []byte, name string) error {
	all, err := catalog.ParseSources(file, s.Builtin)
	i := indexOf(all, name)
	if i < 0 || all[i].Disabled || all[i].Builtin {
		return err
	}
	if old, err := s.source(name); err == nil && !old.Disabled && failureKey(old) == failureKey(all[i]) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err = c.Fetch(ctx, all[i])
	return err
}

// UpdateImageSources implements api.ImageSources.
func (s *Service) UpdateImageSources(ctx context.Context) (string, error) {
	sources, err := s.sources()
	if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "imgupdate", "", func(ctx context.Context, t *task.Task) error {
		var failed []string
		for _, source := range sources {
			if source.Disabled || !source.HasIndex() {
				continue
			}
			if images, err := s.fetch(ctx, source); err != nil {
				failed = append(failed, err.Error())
			} else {
				t.Logf("source %s lists %d images", source.Name, len(images))
			}
		}
		if failed != nil {
			return errors.New(strings.Join(failed, "; "))
		}
		return nil
	})
}
