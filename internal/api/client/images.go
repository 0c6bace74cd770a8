package client

import (
	"context"
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// Images lists the image catalog.
func (c *Client) Images(ctx context.Context) (images []api.Image, err error) {
	err = c.get(ctx, "/sauh/images", nil, &images)
	return images, err
}

// PullImage has a node download the current version of an image.
func (c *Client) PullImage(ctx context.Context, node string, p api.ImagePull) (upid string, err error) {
	v := url.Values{"name": {p.Name}, "kind": {p.Kind}}
	if p.Storage != "" {
		v.Set("storage", p.Storage)
	}
	err = c.post(ctx, "/sauh/nodes/"+esc(node)+"/images/pull", v, &upid)
	return upid, err
}

// PulledImage returns the volume ID from the finished task of [Client.PullImage].
func (c *Client) PulledImage(ctx context.Context, upid string) (volid string, err error) {
	err = c.WaitTask(ctx, upid, func(line string) {
		if _, id, ok := strings.Cut(line, api.ImageLogMark); ok {
			volid = id
		}
	}, nil)
	return volid, err
}

// RegistryTags lists the tags of a repository in an OCI registry.
func (c *Client) RegistryTags(ctx context.Context, node, repository string) (tags []string, err error) {
	err = c.get(ctx, "/nodes/"+esc(node)+"/query-oci-repo-tags", values("reference", repository), &tags)
	return tags, err
}

// PullFromRegistry has a node save an OCI image as a container template.
func (c *Client) PullFromRegistry(ctx context.Context, node, storage, reference string) (upid string, err error) {
	path := "/nodes/" + esc(node) + "/storage/" + esc(storage) + "/oci-registry-pull"
	err = c.post(ctx, path, values("reference", reference), &upid)
	return upid, err
}

const imageSources = "/sauh/images/sources"

func sourceValues(e api.Edit) url.Values {
	v := values("delete", strings.Join(e.Delete, ","))
	for key, value := range e.Set {
		v.Set(key, value)
	}
	return v
}

// ImageSources lists the sources of the image catalog.
func (c *Client) ImageSources(ctx context.Context) (sources []api.ImageSource, err error) {
	err = c.get(ctx, imageSources, nil, &sources)
	return sources, err
}

// AddImageSource adds a source. settings are those of images.cfg.
func (c *Client) AddImageSource(ctx context.Context, name, typ string, settings map[string]string) error {
	v := sourceValues(api.Edit{Set: settings})
	v.Set("name", name)
	v.Set("type", typ)
	return c.post(ctx, imageSources, v, nil)
}

// ChangeImageSource changes the settings of a source.
func (c *Client) ChangeImageSource(ctx context.Context, name string, e api.Edit) error {
	return c.put(ctx, imageSources+"/"+esc(name), sourceValues(e), nil)
}

// RemoveImageSource removes a source.
func (c *Client) RemoveImageSource(ctx context.Context, name string) error {
	return c.do(ctx, "DELETE", imageSources+"/"+esc(name), nil, nil)
}

// UpdateImageSources has a node read the indexes of all sources.
func (c *Client) UpdateImageSources(ctx context.Context, node string) (upid string, err error) {
	err = c.post(ctx, "/sauh/nodes/"+esc(node)+"/images/update", nil, &upid)
	return upid, err
}
