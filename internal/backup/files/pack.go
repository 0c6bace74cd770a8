package files

import (
	"archive/tar"
	"archive/zip"
	"context"
	"io"
	"path"
	"strings"
	"time"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/zstd"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/storage"
)

// memberName is the name of a file in the download of top, which unpacks into one directory with the name of top. It is
// "" for the root.
func memberName(top, name string) string {
	return strings.TrimPrefix(strings.TrimPrefix(name, path.Dir(top)), "/")
}

// progressWriter reports progress for each write, because much input can compress to no output yet.
type progressWriter struct {
	ctx context.Context //nolint:containedctx // io.Writer has no place for it
	to  io.Writer
}

func (w progressWriter) Write(p []byte) (int, error) {
	if w.ctx.Err() != nil {
		return 0, context.Cause(w.ctx)
	}
	storage.ResetStallTimeout(w.ctx)
	return w.to.Write(p)
}

func (b browser) writeTar(ctx context.Context, top string, w io.Writer) error {
	compressed, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	out := tar.NewWriter(progressWriter{ctx, compressed})
	err = b.Walk(ctx, top, false, func(h *tar.Header, content io.Reader) error {
		if h.Name == "/" {
			return nil
		}
		if err := out.WriteHeader(tarMember(top, h)); err != nil || h.Typeflag != tar.TypeReg {
			return err
		}
		_, err := io.Copy(out, content)
		return err
	})
	if err != nil {
		return err
	}
	if err := out.Close(); err != nil {
		return err
	}
	return compressed.Close()
}

// tarMember copies the fields that describe a file, and not those that describe how the source has stored it.
func tarMember(top string, h *tar.Header) *tar.Header {
	m := &tar.Header{
		Format: tar.FormatPAX, Typeflag: h.Typeflag, Name: memberName(top, h.Name), Mode: h.Mode & 0o7777,
		Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime, PAXRecords: map[string]string{},
	}
	switch h.Typeflag {
	case tar.TypeReg:
		m.Size = h.Size
	case tar.TypeDir:
		m.Name += "/"
	case tar.TypeLink:
		m.Linkname = memberName(top, h.Linkname)
	case tar.TypeSymlink:
		m.Linkname = h.Linkname
	case tar.TypeBlock, tar.TypeChar:
		m.Devmajor, m.Devminor = h.Devmajor, h.Devminor
	}
	for key, value := range h.PAXRecords {
		if strings.HasPrefix(key, "SCHILY.xattr.") || strings.HasPrefix(key, "SCHILY.acl.") {
			m.PAXRecords[key] = value
		}
	}
	return m
}

func (b browser) writeZip(ctx context.Context, top string, w io.Writer) error {
	out := zip.NewWriter(w)
	deflater, err := flate.NewWriter(io.Discard, flate.BestSpeed)
	if err != nil {
		return err
	}
	out.RegisterCompressor(zip.Deflate, func(to io.Writer) (io.WriteCloser, error) {
		deflater.Reset(to) // a new one for each file would take most of the time
		return deflater, nil
	})
	add := func(h *tar.Header) (io.Writer, error) {
		member, err := out.CreateHeader(zipMember(top, h))
		return progressWriter{ctx, member}, err
	}
	var links []*tar.Header
	err = b.Walk(ctx, top, true, func(h *tar.Header, content io.Reader) error {
		switch {
		case h.Typeflag == tar.TypeLink:
			links = append(links, &tar.Header{Typeflag: tar.TypeReg, Name: h.Name, Mode: h.Mode, ModTime: h.ModTime})
			return nil
		case h.Typeflag == tar.TypeSymlink:
			content = strings.NewReader(h.Linkname)
		case h.Name == "/", h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeDir:
			return nil
		}
		member, err := add(h)
		if err == nil && h.Typeflag != tar.TypeDir {
			_, err = io.Copy(member, content)
		}
		return err
	})
	for i := 0; err == nil && i < len(links); i++ {
		err = b.copyLink(ctx, links[i], add)
	}
	if err != nil {
		return err
	}
	return out.Close()
}

// copyLink adds a hard link as a copy, unless it is one to a special file.
func (b browser) copyLink(ctx context.Context, h *tar.Header, add func(*tar.Header) (io.Writer, error)) error {
	if e, err := b.Stat(ctx, h.Name); err != nil || e.Type != backup.RegularFile {
		return err
	}
	member, err := add(h)
	if err != nil {
		return err
	}
	return b.Read(ctx, h.Name, member)
}

func zipMember(top string, h *tar.Header) *zip.FileHeader {
	// Programs on Windows take a backslash for a separator, so it must not be next to "..".
	name := strings.ReplaceAll(memberName(top, h.Name), `..\`, ".._")
	name = strings.ReplaceAll(name, `\..`, "_..")
	m := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: h.ModTime.UTC()}
	if m.Modified.Year() < 1980 { // the MS-DOS date would wrap around into the future
		m.Modified = time.Date(1980, time.January, 1, 0, 0, 0, 0, time.UTC)
	}
	if h.Typeflag == tar.TypeDir {
		m.Name += "/"
	}
	m.SetMode(h.FileInfo().Mode())
	return m
}
