package agent

import (
	"path/filepath"

	"sauh.dev/sauh/internal/agent/images"
	"sauh.dev/sauh/internal/agent/storages"
)

// wireImages creates the image catalog.
func (m *Member) wireImages(a *Agent) {
	m.Images = images.New(images.Deps{
		Node: m.Name, Dir: filepath.Join(a.Opts.Paths.State, "catalog"), Builtin: a.Opts.ImageSources,
		Store: m.Store, Mirror: m.Mirror, Tasks: a.Tasks, Storages: m.Storages, Build: images.BuildDebian,
		Files: storages.NewFiles(storages.FilesDeps{Storages: m.Storages, Tasks: a.Tasks}),
	})
}
