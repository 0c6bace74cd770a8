package tree

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"path"

	"sauh.dev/sauh/internal/ct/untar"
)

// Scan calls visit for each entry that [Extract] would create, and stops at the first error. The header's name, and the
// target of a hard link, are absolute and clean. Errors: backup.ErrCorrupt, and those of r and visit.
func Scan(ctx context.Context, r io.Reader, visit func(h *tar.Header, content io.Reader) error) error {
	in := &source{ctx: ctx, r: r}
	for entries := untar.NewReader(in); ; {
		h, err := entries.Next()
		if errors.Is(err, io.EOF) && !in.ended {
			return nil
		} else if err != nil {
			return in.explain(err)
		}
		if h.Name = path.Join("/", h.Name); h.Name == configDir || isConfig(h.Name) {
			continue
		}
		if h.Typeflag == tar.TypeLink {
			h.Linkname = path.Join("/", h.Linkname)
		}
		if err := visit(h, entries); err != nil && in.ended {
			return in.explain(err)
		} else if err != nil {
			return err
		}
	}
}
