package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// imagesRole has Debian 13 as a VM image, which is cached on nas, and two container templates.
type imagesRole struct{ f *Fake }

const cachedImage = "nas:import/catalog_debian_13_debian_0123456789abcdef.qcow2"

func (r imagesRole) Images(context.Context) ([]api.Image, error) {
	return []api.Image{
		{
			Name: "alpine:3.24", Kind: "lxc", Title: "Alpine 3.24", Source: "site", User: "root",
			NoSSH: true, Cached: []string{},
		},
		{Name: "debian:13", Kind: "lxc", Title: "Debian 13", Source: "site", User: "root", Cached: []string{}},
		{
			Name: "debian:13", Kind: "qemu", Title: "Debian 13", Source: "debian", User: "debian",
			Cached: []string{cachedImage},
		},
	}, r.f.fail("Images.Images")
}

func (r imagesRole) PullImage(ctx context.Context, p api.ImagePull) (string, error) {
	err := r.f.call("Images.PullImage", "%s %s to %q, nas allowed %t", p.Name, p.Kind, p.Storage, p.Allowed("nas"))
	return r.f.task(ctx, "imgpull", 0, false), err
}

func (r imagesRole) Templates(context.Context) ([]map[string]string, error) {
	return []map[string]string{
		{"template": "debian-13-standard_13.6-1_amd64.tar.zst", "section": "system", "architecture": "amd64"},
		{"template": "gateway_9.1-1_amd64.tar.zst", "section": "mail"},
	}, r.f.fail("Images.Templates")
}

func (r imagesRole) DownloadTemplate(ctx context.Context, storage, template string) (string, error) {
	err := r.f.call("Images.DownloadTemplate", "%s %s", storage, template)
	return r.f.task(ctx, "download", 0, false), err
}

func (r imagesRole) RegistryTags(_ context.Context, repository string) ([]string, error) {
	return []string{"1.0", "latest"}, r.f.call("Images.RegistryTags", "%s", repository)
}

func (r imagesRole) PullFromRegistry(ctx context.Context, storage, reference, file string) (string, error) {
	err := r.f.call("Images.PullFromRegistry", "%s %s as %s", storage, reference, file)
	return r.f.task(ctx, "ociregistrypull", 0, false), err
}

func (r imagesRole) ImageSources(context.Context) ([]api.ImageSource, error) {
	return []api.ImageSource{
		{
			Name: "site", Type: "aplinfo", URL: "https://images.example.org/aplinfo.dat", Keys: []string{"0A1B2C3D"},
			Images: 2, Updated: Start, Error: "the server returned 503",
		},
		{Name: "debian", Type: "builtin", Builtin: true, Images: 1},
	}, r.f.fail("Images.ImageSources")
}

func (r imagesRole) AddImageSource(_ context.Context, name, typ string, settings map[string]string) error {
	return r.f.call("Images.AddImageSource", "%s %s %v", name, typ, settings)
}

func (r imagesRole) ChangeImageSource(_ context.Context, name string, e api.Edit) error {
	return r.f.call("Images.ChangeImageSource", "%s set %v delete %v", name, e.Set, e.Delete)
}

func (r imagesRole) RemoveImageSource(_ context.Context, name string) error {
	return r.f.call("Images.RemoveImageSource", "%s", name)
}

func (r imagesRole) UpdateImageSources(ctx context.Context) (string, error) {
	err := r.f.call("Images.UpdateImageSources", "all")
	return r.f.task(ctx, "imgupdate", 0, false), err
}
