package images

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
	"sauh.dev/sauh/internal/storage/imagesource"
)

// templateName is the publisher's file name for an entry of an appliance index. Other images get a similar one.
func templateName(i catalog.Image) string {
	if i.Fields != nil {
		return storage.UploadName(i.FileName())
	}
	return strings.Replace(i.Name, ":", "-", 1) + "-" + i.Source + "_amd64." + i.Format
}

// templates returns the container templates that can be downloaded, each name once.
func (s *Service) templates(ctx context.Context) ([]catalog.Image, error) {
	all, err := s.offered(ctx, true)
	seen := map[string]bool{}
	return slices.DeleteFunc(all, func(i catalog.Image) bool {
		if i.Kind != catalog.CT || i.Format == "" || seen[templateName(i)] { // no format: its index was never read
			return true
		}
		seen[templateName(i)] = true
		return false
	}), err
}

// Templates implements api.Images.
func (s *Service) Templates(ctx context.Context) ([]map[string]string, error) {
	all, err := s.templates(ctx)
	rows := make([]map[string]string, len(all))
	for n, i := range all {
		os, version, _ := strings.Cut(i.Name, ":")
		row := map[string]string{
			"package": strings.Replace(i.Name, ":", "-", 1), "os": os, "version": version, "type": catalog.CT,
			"section": "system", "architecture": "amd64", "headline": i.Title, "description": "",
		}
		maps.Copy(row, i.Fields)
		row["template"], row["source"], row["location"] = templateName(i), i.Source, fetch.Source{URL: i.URL}.String()
		rows[n] = row
	}
	return rows, err
}

// DownloadTemplate implements api.Images.
func (s *Service) DownloadTemplate(ctx context.Context, target, template string) (string, error) {
	all, err := s.templates(ctx)
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(all, func(i catalog.Image) bool { return templateName(i) == template })
	if i < 0 { // clients match on the first words
		return "", model.Invalidf("template", "no such template; run `sauh pveam update` and `sauh pveam available`")
	}
	image, f := all[i], storage.File{Content: storage.Template, Name: template}
	if err := s.Files.Check(ctx, target, f); errors.Is(err, storage.ErrExists) {
		return s.Files.DownloadExisting(ctx, target, f, imagesource.ChecksumOf(image), err)
	} else if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "download", template, func(ctx context.Context, t *task.Task) error {
		unlock, err := s.lock(ctx, image, t.Logf)
		if err != nil {
			return err
		}
		defer unlock()
		_, open, done, err := s.prepare(ctx, image, t.Logf)
		if err != nil {
			return err
		}
		defer done()
		return s.save(ctx, target, f, open, t.Logf)
	})
}
