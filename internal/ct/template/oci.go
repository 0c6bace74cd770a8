package template

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/untar"
)

const (
	// maxDocument is the size up to which registries must accept a manifest.
	maxDocument = 4 << 20
	// maxDocuments bounds the search through nested indexes, and maxLayers is twice Docker's limit.
	maxDocuments, maxLayers = 64, 256
)

type platform struct{ OS, Architecture string }

func (p platform) String() string { return p.OS + "/" + p.Architecture }

func (p platform) native() bool { return p.OS == "linux" && p.Architecture == runtime.GOARCH }

func (p platform) runnable() bool {
	return p.native() || p == platform{"linux", "386"} && runtime.GOARCH == "amd64"
}

type descriptor struct {
	MediaType, Digest string
	Size              int64
	Platform          *platform
}

// manifest is an image index if it has Manifests, and an image manifest otherwise.
type manifest struct {
	Manifests []descriptor
	Config    descriptor
	Layers    []descriptor
}

type imageConfig struct {
	platform
	Config struct {
		Entrypoint, Cmd, Env         []string
		WorkingDir, User, StopSignal string
		Volumes                      map[string]any
	}
}

type image struct {
	config imageConfig
	layers []descriptor
}

func unpackImage(ctx context.Context, a archive, root inroot.Root, o Options) (Info, error) {
	img, err := a.chooseImage(ctx)
	if err != nil {
		return Info{}, err
	}
	if len(img.layers) > maxLayers {
		return Info{}, model.Errorf(model.ErrInvalid, "the image has more than %d layers", maxLayers)
	}
	for i, d := range img.layers {
		if !layerType.MatchString(d.MediaType) {
			return Info{}, model.Errorf(model.ErrInvalid, "layers of type %.100q are not supported", d.MediaType)
		}
		o.Log("unpacking layer %d of %d", i+1, len(img.layers))
		err := a.blob(ctx, d, func(r io.Reader) error {
			plain, err := decompress(ctx, r)
			if err != nil {
				return err
			}
			defer plain.Close()
			return (&extractor{root: root, Options: o, layer: newLayer(root)}).extract(ctx, plain)
		})
		if err != nil {
			return Info{}, fmt.Errorf("layer %d: %w", i+1, err)
		}
	}
	c := img.config.Config
	for name := range c.Volumes { // the image expects these directories, but need not contain them
		if root.Exists(name) {
			continue
		}
		dir, err := root.MakeDir(name, 0o755)
		if err != nil {
			return Info{}, fmt.Errorf("the image's volume %.200q: %w", name, err)
		}
		dir.Close()
	}
	return Info{
		OCI: true, Entrypoint: slices.Concat(c.Entrypoint, c.Cmd), Env: c.Env,
		WorkDir: c.WorkingDir, User: c.User, StopSignal: c.StopSignal,
	}, nil
}

var (
	layerType    = regexp.MustCompile(`\.tar([+.](gzip|zstd))?$`)
	digestFormat = regexp.MustCompile(`^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$`)
)

// chooseImage returns the first image for the node's architecture, or else the first that the node can run.
func (a archive) chooseImage(ctx context.Context) (image, error) {
	var index manifest
	if err := a.member(ctx, "/index.json", decodeInto(&index)); err != nil {
		return image{}, err
	}
	var usable []image
	var others []string
	for queue, read := index.Manifests, 0; len(queue) > 0 && read < maxDocuments; queue = queue[1:] {
		d := queue[0]
		if d.Platform != nil && !d.Platform.runnable() {
			others = append(others, d.Platform.String())
			continue
		}
		read++
		var m manifest
		if err := a.blob(ctx, d, decodeInto(&m)); err != nil {
			return image{}, err
		}
		if m.Config.Digest == "" {
			queue = append(queue, m.Manifests[:min(len(m.Manifests), maxDocuments)]...)
			continue
		}
		img := image{layers: m.Layers}
		if err := a.blob(ctx, m.Config, decodeInto(&img.config)); err != nil {
			return image{}, err
		}
		switch {
		case img.config.native():
			return img, nil
		case !img.config.runnable():
			others = append(others, img.config.String())
		case usable == nil:
			usable = []image{img}
		}
	}
	switch {
	case usable != nil:
		return usable[0], nil
	case others == nil:
		return image{}, model.Errorf(model.ErrInvalid, "the OCI archive contains no image")
	}
	slices.Sort(others)
	return image{}, model.Errorf(model.ErrInvalid, "the image is built for %.200q, which this node cannot run; "+
		"use an image for linux/%s", strings.Join(slices.Compact(others), ", "), runtime.GOARCH)
}

func decodeInto(v any) func(io.Reader) error {
	return func(r io.Reader) error {
		if err := json.NewDecoder(io.LimitReader(r, maxDocument)).Decode(v); err != nil {
			return damaged(err)
		}
		return nil
	}
}

// blob passes a blob to use, and then verifies its size and digest.
func (a archive) blob(ctx context.Context, d descriptor, use func(io.Reader) error) error {
	if !digestFormat.MatchString(d.Digest) {
		return damaged(fmt.Errorf("invalid digest %.150q", d.Digest))
	}
	algorithm, want, _ := strings.Cut(d.Digest, ":")
	sum := sha256.New()
	if algorithm == "sha512" {
		sum = sha512.New()
	}
	return a.member(ctx, "/blobs/"+algorithm+"/"+want, func(r io.Reader) error {
		blob := io.TeeReader(io.LimitReader(r, d.Size), sum)
		if err := use(blob); err != nil {
			return err
		}
		if _, err := io.Copy(io.Discard, blob); err != nil {
			return damaged(err)
		}
		if hex.EncodeToString(sum.Sum(nil)) != want {
			return damaged(fmt.Errorf("blob %s does not match its digest", d.Digest))
		}
		return nil
	})
}

// member passes one file of the archive to use. It reads from the start each time, so that no temporary copy is needed.
func (a archive) member(ctx context.Context, name string, use func(io.Reader) error) error {
	r, err := a.open(ctx)
	if err != nil {
		return err
	}
	defer r.Close()
	for entries := untar.NewReader(r); ctx.Err() == nil; {
		h, err := entries.Next()
		switch {
		case errors.Is(err, io.EOF):
			return damaged(fmt.Errorf("%s is missing", name[1:]))
		case err != nil:
			return damaged(err)
		case h.Typeflag == tar.TypeReg && absolute(h.Name) == name:
			return use(&stream{ctx: ctx, r: entries})
		}
	}
	return ctx.Err()
}
