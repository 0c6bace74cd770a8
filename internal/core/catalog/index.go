package catalog

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/url"

	"sauh.dev/sauh/internal/core/model"
)

// Index is the JSON document that a source of type index serves:
//
//	{"images": [
//	  {"name": "debian:13", "kind": "qemu", "title": "Debian 13", "user": "debian",
//	   "url": "debian-13.qcow2", "checksum-url": "debian-13.qcow2.sha256"},
//	  {"name": "debian:13", "kind": "lxc", "url": "debian-13.tar.zst", "checksum": "sha256:..."}
//	]}
//
// If the source has a key, the index's URL with ".asc" appended is a detached OpenPGP signature of the index. An
// interrupted download continues with a Range request. In images.cfg, such a source is:
//
//	index: lab
//		url http://192.0.2.1:8080/index.json
type Index struct {
	Images []Image `json:"images"`
}

// ParseIndex reads an [Index] that was served at base. Unknown fields are ignored. Errors: model.ErrInvalid.
func ParseIndex(text []byte, base string) ([]Image, error) {
	var index Index
	text = bytes.TrimPrefix(text, []byte("\ufeff"))
	if err := json.Unmarshal(text, &index); err != nil {
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			line := 1 + bytes.Count(text[:min(int(syntax.Offset), len(text))], []byte("\n"))
			return nil, model.Errorf(model.ErrInvalid, "the index is not valid JSON: line %d: %v", line, err)
		}
		return nil, model.Errorf(model.ErrInvalid, "the index has the wrong structure: %v", err)
	}
	if index.Images == nil {
		return nil, model.Errorf(model.ErrInvalid, `the index has no "images" list`)
	}
	var images []Image
	seen := map[[2]string]bool{}
	for n, i := range index.Images {
		i.URL, i.ChecksumURL = absolute(base, i.URL), absolute(base, i.ChecksumURL)
		i = i.withDefaults()
		if err := i.Validate(); err != nil {
			return nil, model.Errorf(model.ErrInvalid, "image %d of the index (%q): %v", n+1, i.Name, err)
		}
		if seen[[2]string{i.Name, i.Kind}] {
			return nil, model.Errorf(model.ErrInvalid, "the index lists %s (%s) twice; remove one", i.Name, i.Kind)
		}
		seen[[2]string{i.Name, i.Kind}] = true
		images = append(images, i)
	}
	return images, nil
}

// absolute resolves ref against base. An empty or invalid ref stays as it is.
func absolute(base, ref string) string {
	b, err := url.Parse(base)
	if err != nil || ref == "" {
		return ref
	}
	u, err := b.Parse(ref)
	if err != nil {
		return ref
	}
	return u.String()
}
