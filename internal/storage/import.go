package storage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// InspectImport looks at an image file of this node that a driver without files is to import. Whoever made one may want to read this node's
// files through it, so its format is told by its beginning, since qemu-img, which is root, must not guess it, and one that names another file is refused, as is one
// that lacks a part: qemu-img would read zeroes there. ErrNotFound, ErrInUse, ErrUnavailable, model.ErrInvalid.
func InspectImport(ctx context.Context, file string) (Source, error) {
	if ext := strings.ToLower(filepath.Ext(file)); strings.Contains(file, ".ova/") || slices.Contains([]string{".vmdk", ".vdi", ".ova", ".vhd", ".vhdx"}, ext) {
		return Inspect(ctx, file)
	}
	format, err := importFormat(file)
	if err != nil {
		return Source{}, err
	}
	var out bytes.Buffer
	if err := importError(file, Run(ctx, nil, &out, "qemu-img", "info", "--output=json", "-f", string(format), file)); err != nil {
		return Source{}, err
	}
	var info struct {
		Size int64 `json:"virtual-size"`
		Used int64 `json:"actual-size"`
	}
	if err := json.Unmarshal(out.Bytes(), &info); err != nil {
		return Source{}, model.Errorf(ErrUnavailable, "parse qemu-img output for %s: %v", file, err)
	}
	src := Source{File: file, Format: format, Size: info.Size, Used: info.Used, Files: []string{file}}
	if format == Raw {
		return src, nil
	}
	err = Run(ctx, nil, nil, "qemu-img", "check", "-q", "-f", string(format), file)
	var failed *ToolError
	switch {
	case errors.As(err, &failed) && failed.Code == onlyLeaks:
		err = nil
	case errors.As(err, &failed) && !failed.Locked():
		err = model.Invalidf("import-from", "image %s is corrupt or incomplete: copy it again (%v)", file, err)
	}
	return src, importError(file, err)
}

// Locked reports whether QEMU's lock of an image kept a program of QEMU out.
func (e *ToolError) Locked() bool {
	return e.Says("Is another process using the image", "Failed to lock byte")
}

func importError(file string, err error) error {
	var failed *ToolError
	if errors.As(err, &failed) && failed.Locked() {
		return model.Errorf(ErrInUse, "image %s is in use by another process: stop that process first", file)
	}
	return err
}

func importFormat(file string) (Format, error) {
	if !filepath.IsAbs(file) {
		return "", model.Invalidf("import-from", "%q is not an absolute path", file)
	}
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		return "", model.Errorf(ErrNotFound, "image %s does not exist on this node", file)
	} else if err != nil {
		return "", model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	defer f.Close()
	head := make([]byte, 4)
	if _, err := f.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return "", model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	if string(head) == qcow2Magic {
		return QCOW2, HasOwnData(file, f)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	return Raw, WholeSectors(file, size)
}

// WholeSectors refuses a file to be imported that can be no raw image: it is empty, or ends within a sector. file is its name for people.
func WholeSectors(file string, size int64) error {
	const sector = 512
	if size > 0 && size%sector == 0 {
		return nil
	}
	return model.Invalidf("import-from", "%s is not a disk image: its size of %d bytes is not a multiple of the sector size (%d); if it was truncated, copy it again", file, size, sector)
}

// HasOwnData refuses a qcow2 image to be imported that refers to other files, before qemu-img opens any. file is its name for people.
func HasOwnData(file string, image io.ReaderAt) error {
	h, err := ReadHeader(image)
	other := h.Backing
	switch {
	case errors.Is(err, ErrHeader):
		return model.Invalidf("import-from", "image %s is corrupt or incomplete: copy it again", file)
	case err != nil:
		return model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	case h.DataElsewhere:
		other = "external data file"
	case other == "":
		return nil
	}
	return model.Invalidf("import-from", "image %s refers to another file (%s): flatten it with `qemu-img convert` first", file, other)
}

// DataOf asks how many bytes of data an image has once it is unpacked: qcow2 may be compressed. That is measured as if another qcow2 were made of it,
// since as raw all counts. Errors are those of Run.
func DataOf(ctx context.Context, src Source) (int64, error) {
	var out bytes.Buffer
	if err := src.run(ctx, &out, nil, append([]string{"qemu-img", "measure", "--output=json", "-O", "qcow2"}, src.Reading()...)...); err != nil {
		return 0, err
	}
	var n struct{ Required int64 }
	err := json.Unmarshal(out.Bytes(), &n)
	return n.Required, err
}

// Reading is how qemu-img is told to read a source. A snapshot never changes, so the image may be in use.
func (s Source) Reading() []string {
	args := []string{"-f", string(s.Format)}
	if s.Snapshot != "" {
		args = append(args, "-U", "-l", "snapshot.name="+s.Snapshot)
	}
	return append(args, s.File)
}
