package template

import (
	"errors"
	"hash/maphash"
	"path"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
)

const (
	whiteoutPrefix = ".wh."
	opaqueMarker   = ".wh..wh..opq"
	// maxOpaqueEntries bounds the memory for listing a directory that a layer replaces.
	maxOpaqueEntries = 1 << 19
	// maxLayerEntries bounds the memory for the record of a layer's paths.
	maxLayerEntries = 1 << 22
)

// layer applies the whiteouts of one OCI layer. They hide only what lower layers have created, wherever they are in
// the archive.
type layer struct {
	root inroot.Root
	seed maphash.Seed
	own  map[uint64]bool // hashes of the layer's paths and of their parents
}

func newLayer(root inroot.Root) *layer {
	return &layer{root: root, seed: maphash.MakeSeed(), own: map[uint64]bool{}}
}

func (l *layer) has(name string) bool { return l.own[maphash.String(l.seed, name)] }

// apply carries out a whiteout, or records any other entry. It returns true if the entry must not be extracted.
func (l *layer) apply(name string) (done bool, err error) {
	if len(l.own) > maxLayerEntries {
		return true, model.Errorf(model.ErrInvalid, "the layer has more than %d entries", maxLayerEntries)
	}
	dir, base := path.Split(name)
	hidden, isWhiteout := strings.CutPrefix(base, whiteoutPrefix)
	switch {
	case base == opaqueMarker:
		return true, l.hideContent(dir)
	case isWhiteout && (hidden == "" || hidden == "." || hidden == ".."):
		return true, model.Errorf(model.ErrInvalid, "invalid whiteout")
	case isWhiteout:
		return true, l.hide(dir + hidden)
	}
	for ; !l.has(name); name = path.Dir(name) {
		l.own[maphash.String(l.seed, name)] = true
	}
	return false, nil
}

func (l *layer) hide(name string) error {
	if !l.has(name) {
		if err := l.root.RemoveAll(name); !errors.Is(err, syscall.EBUSY) { // a mount point is only emptied
			return err
		}
		return nil
	}
	if info, err := l.root.Lstat(name); err == nil && info.IsDir() {
		return l.hideContent(name)
	}
	return nil
}

func (l *layer) hideContent(dir string) error {
	names, err := l.root.Names(dir, maxOpaqueEntries)
	if inroot.IsMissing(err) {
		return nil
	}
	for _, name := range names {
		if err := l.hide(path.Join(dir, name)); err != nil {
			return err
		}
	}
	return err
}
