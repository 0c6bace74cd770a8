package client

import (
	"bytes"
	"context"
	"io"
	"mime/multipart"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/storage"
)

// Storages lists the storages as a node sees them.
func (c *Client) Storages(ctx context.Context, node string) (list []api.StorageInfo, err error) {
	return list, c.get(ctx, "/sauh/nodes/"+esc(node)+"/storage", nil, &list)
}

// AddStorage configures a storage for all nodes. params are the keys of storage.cfg, including type.
func (c *Client) AddStorage(ctx context.Context, name string, params map[string]string) error {
	v := url.Values{"storage": {name}}
	for k, val := range params {
		v.Set(k, val)
	}
	return c.post(ctx, "/storage", v, nil)
}

// SetStorage changes keys of a storage.
func (c *Client) SetStorage(ctx context.Context, name string, e api.Edit) error {
	return c.put(ctx, "/storage/"+esc(name), editParams(e), nil)
}

// RemoveStorage removes a storage from the configuration and keeps its volumes.
func (c *Client) RemoveStorage(ctx context.Context, name string) error {
	return c.del(ctx, "/storage/"+esc(name), nil, nil)
}

func contentPath(node, name string) string {
	return "/nodes/" + esc(node) + "/storage/" + esc(name) + "/content"
}

// Content lists the volumes of a storage.
func (c *Client) Content(ctx context.Context, node, name string) (list []storage.Volume, err error) {
	return list, c.get(ctx, contentPath(node, name), nil, &list)
}

// AllocateVolume creates a volume and returns its ID. a.Size is rounded up to whole KiB.
func (c *Client) AllocateVolume(
	ctx context.Context, node, name string, a storage.Allocation,
) (volid string, err error) {
	kib := strconv.FormatInt((a.Size+1023)/1024, 10)
	v := values("vmid", a.VMID.String(), "filename", a.Name, "format", string(a.Format), "size", kib)
	return volid, c.post(ctx, contentPath(node, name), v, &volid)
}

// FileUse returns the guests that use an ISO image or a snippet.
func (c *Client) FileUse(ctx context.Context, node, volid string) (use api.FileUse, err error) {
	name, _, _ := strings.Cut(volid, ":")
	return use, c.get(ctx, "/sauh/nodes/"+esc(node)+"/storage/"+esc(name)+"/users", values("volume", volid), &use)
}

// DeleteVolume deletes a volume, "<storage>:<name>", and returns when it is gone. Its errors are also those of
// WaitTask.
func (c *Client) DeleteVolume(ctx context.Context, node, volid string) error {
	name, _, _ := strings.Cut(volid, ":")
	var upid string
	if err := c.del(ctx, contentPath(node, name)+"/"+esc(volid), nil, &upid); err != nil {
		return err
	}
	return c.WaitTask(ctx, upid, nil, nil)
}

// CopyVolume starts a task on a node that copies a volume.
func (c *Client) CopyVolume(ctx context.Context, node string, r api.VolumeCopy) (upid string, err error) {
	name, _, _ := strings.Cut(r.Volume, ":")
	v := values("target", r.Target, "target_node", r.TargetNode)
	return upid, c.post(ctx, contentPath(node, name)+"/"+esc(r.Volume), v, &upid)
}

func fileValues(f storage.File, sum api.Checksum) url.Values {
	return values("content", f.Content, "filename", f.Name, "checksum-algorithm", sum.Algorithm, "checksum", sum.Value)
}

// Upload sends f.Size bytes of r to a storage. After the transfer, it returns the ID of the task that finishes the
// upload.
func (c *Client) Upload(
	ctx context.Context, node, name string, f storage.File, sum api.Checksum, r io.Reader,
) (upid string, err error) {
	var head bytes.Buffer
	form := multipart.NewWriter(&head)
	if _, err := form.CreateFormFile("filename", f.Name); err != nil {
		return "", err
	}
	begin := head.Len()
	if err := form.Close(); err != nil {
		return "", err
	}
	end := bytes.Clone(head.Bytes()[begin:])
	head.Truncate(begin)
	// The parameters go in the URL, so that the server can refuse the file before it is sent.
	v := fileValues(f, sum)
	if f.Replace {
		v.Set("overwrite", "1")
	}
	target := c.base + api.Prefix + "/nodes/" + esc(node) + "/storage/" + esc(name) + "/upload?" + v.Encode()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target,
		io.MultiReader(&head, io.LimitReader(r, f.Size), bytes.NewReader(end)))
	if err != nil {
		return "", err
	}
	req.ContentLength = int64(begin) + f.Size + int64(len(end))
	req.Header.Set("Content-Type", form.FormDataContentType())
	req.Header.Set("Expect", "100-continue")
	return upid, c.send(req, &upid)
}

// Download has a node fetch a file into a storage.
func (c *Client) Download(
	ctx context.Context, node, name string, f storage.File, sum api.Checksum, from api.Source,
) (upid string, err error) {
	v := fileValues(f, sum)
	v.Set("url", from.URL)
	if from.Compression != "" {
		v.Set("compression", from.Compression)
	}
	if from.InsecureSkipVerify {
		v.Set("verify-certificates", "0")
	}
	return upid, c.post(ctx, "/nodes/"+esc(node)+"/storage/"+esc(name)+"/download-url", v, &upid)
}
