// Package oci pulls images from OCI registries, without a login. It writes nothing: an image is a stream in the format
// of an OCI archive.
//
// Invariant: that stream ends with io.EOF only if every blob matched its digest. Start reading with [Pull].
package oci

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/fetch"
)

func options(ctx context.Context, proxy *url.URL) []remote.Option {
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true,
		TLSHandshakeTimeout: fetch.ResponseTimeout, ResponseHeaderTimeout: fetch.ResponseTimeout,
	}
	if proxy != nil {
		t.Proxy = http.ProxyURL(proxy)
	}
	return []remote.Option{
		remote.WithContext(ctx), remote.WithTransport(t),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: runtime.GOARCH}),
	}
}

// Tags lists the tags of a repository, such as "docker.io/library/alpine". If proxy is nil, the proxy environment
// variables apply.
func Tags(ctx context.Context, repository string, proxy *url.URL) ([]string, error) {
	repo, err := name.NewRepository(repository)
	if err != nil {
		return nil, model.Invalidf("reference", "%v", err)
	}
	tags, err := remote.List(repo, options(ctx, proxy)...)
	return append([]string{}, tags...), explain(repository, err)
}

// Pull passes the image for this machine's architecture to use. size is approximate.
func Pull(ctx context.Context, reference string, proxy *url.URL, use func(archive io.Reader, size int64) error) error {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return model.Invalidf("reference", "%v", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	image, err := remote.Image(ref, options(ctx, proxy)...)
	if err != nil {
		return explain(reference, err)
	}
	files, err := layout(image)
	if err != nil {
		return explain(reference, err)
	}
	var size int64
	for _, f := range files {
		size += f.size
	}
	r, w := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = w.CloseWithError(explain(reference, write(w, files))) // it always succeeds
	}()
	err = use(r, size)
	cancel()
	_ = r.Close() // it always succeeds
	<-done
	return err
}

// file is a member of an archive.
type file struct {
	name string
	size int64
	open func() (io.ReadCloser, error)
}

func textFile(name string, text []byte) file {
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil }
	return file{name, int64(len(text)), open}
}

func blobName(digest v1.Hash) string { return "blobs/" + digest.Algorithm + "/" + digest.Hex }

// layout lists the files of an image's archive.
func layout(image v1.Image) ([]file, error) {
	manifest, err := image.Manifest()
	if err != nil {
		return nil, err
	}
	raw, errRaw := image.RawManifest()
	digest, errDigest := image.Digest()
	mediaType, errType := image.MediaType()
	config, errConfig := image.RawConfigFile()
	index, errIndex := json.Marshal(v1.IndexManifest{
		SchemaVersion: 2, MediaType: types.OCIImageIndex,
		Manifests: []v1.Descriptor{{MediaType: mediaType, Size: int64(len(raw)), Digest: digest}},
	})
	if err := errors.Join(errRaw, errDigest, errType, errConfig, errIndex); err != nil {
		return nil, err
	}
	files := []file{
		textFile("oci-layout", []byte(`{"imageLayoutVersion":"1.0.0"}`)), textFile("index.json", index),
		textFile(blobName(digest), raw), textFile(blobName(manifest.Config.Digest), config),
	}
	seen := map[v1.Hash]bool{}
	for _, d := range manifest.Layers {
		layer, err := image.LayerByDigest(d.Digest)
		if err != nil {
			return nil, err
		}
		if !seen[d.Digest] {
			files = append(files, file{blobName(d.Digest), d.Size, layer.Compressed})
		}
		seen[d.Digest] = true
	}
	return files, nil
}

func write(w io.Writer, files []file) error {
	archive := tar.NewWriter(w)
	for _, f := range files {
		if err := archive.WriteHeader(&tar.Header{Name: f.name, Size: f.size, Mode: 0o644}); err != nil {
			return err
		}
		r, err := f.open()
		if err != nil {
			return err
		}
		_, err = io.Copy(archive, r) // a layer verifies its digest at its end
		r.Close()
		if err != nil {
			return err
		}
	}
	return archive.Close()
}

func explain(reference string, err error) error {
	if err == nil {
		return nil
	}
	if refusal, ok := errors.AsType[*transport.Error](err); ok {
		switch refusal.StatusCode {
		case http.StatusNotFound:
			return model.Errorf(model.ErrNotFound, "the registry has no %s; check the name and the tag", reference)
		case http.StatusUnauthorized, http.StatusForbidden:
			return model.Errorf(model.ErrNotFound, "%s does not exist or requires a login; for a private image, "+
				"upload the result of `skopeo copy docker://IMAGE oci-archive:FILE.tar`", reference)
		}
	}
	return model.Errorf(model.ErrUnavailable, "cannot get %s from its registry: %s", reference,
		strings.Join(strings.Fields(err.Error()), " "))
}
