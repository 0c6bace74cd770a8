package storage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Locked reports whether a QEMU tool failed because of QEMU's image lock.
func (e *ToolError) Locked() bool {
	return e.StderrContains("Is another process using the image", "Failed to lock byte")
}

// checkSelfContained rejects a qcow2 import image that refers to other files, before qemu-img can open them. file is
// the name used in errors.
func checkSelfContained(file string, image io.ReaderAt) error {
	h, err := ReadHeader(image)
	other := h.Backing
	switch {
	case errors.Is(err, ErrHeader):
		return model.Invalidf("import-from", "image %s is corrupt or incomplete: copy it again", file)
	case err != nil:
		return model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	case h.ExternalData:
		other = "external data file"
	case other == "":
		return nil
	}
	return model.Invalidf("import-from",
		"image %s refers to another file (%s): flatten it with `qemu-img convert` first", file, other)
}

// DataSize returns the number of data bytes in an image after decompression. It measures a conversion to qcow2, because
// for raw qemu-img counts the whole size. Errors are those of Run.
func DataSize(ctx context.Context, src Source) (int64, error) {
	if src.Used > 0 && strings.HasPrefix(src.File, "/dev/") { // qemu-img finds no holes in a block device
		return src.Used, nil
	}
	var out bytes.Buffer
	if err := src.run(ctx, &out, nil,
		append([]string{"qemu-img", "measure", "--output=json", "-O", "qcow2"}, src.ReadArgs()...)...); err != nil {
		return 0, err
	}
	var n struct{ Required int64 }
	err := json.Unmarshal(out.Bytes(), &n)
	return n.Required, err
}

// ReadArgs returns the qemu-img arguments that read the source. A snapshot never changes, so its image may be in use.
func (s Source) ReadArgs() []string {
	args := []string{"-f", string(s.Format)}
	if s.Snapshot != "" {
		args = append(args, "-U", "-l", "snapshot.name="+s.Snapshot)
	}
	if s.Format != QCOW2 || len(s.Chain) == 0 {
		return append(args, s.File)
	}
	options, _ := json.Marshal(chainOptions(s.Chain)) // they are only strings and maps
	return append(args, "json:"+string(options))
}

// chainOptions are the block options that open an image with exactly these backing files. QEMU ignores the name in
// a header only if the backing node has the option file.filename.
func chainOptions(chain []string) map[string]any {
	if len(chain) == 0 {
		return nil
	}
	format := FormatOf(chain[0], Raw)
	node := map[string]any{"driver": format, "file": map[string]any{"filename": chain[0]}}
	if format == QCOW2 {
		node["backing"] = chainOptions(chain[1:])
	}
	return node
}
