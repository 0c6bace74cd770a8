package dir

import (
	"context"
	"io"
	"os"
	"regexp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

var _ storage.SnippetStore = (*Driver)(nil)

var snippetName = regexp.MustCompile(`^snippets/[^./][^/\x00-\x1f]*$`)

// Snippet implements storage.SnippetStore. The file is in the storage's snippet directory.
func (d *Driver) Snippet(ctx context.Context, volid string) ([]byte, error) {
	path, err := d.layout.Snippet(volid)
	if err != nil {
		return nil, err
	}
	return d.call(ctx, "Snippet", func() ([]byte, error) {
		text, err := readSmall(path)
		if err == nil && len(text) > storage.MaxSnippet {
			return nil, model.Invalidf("volid", "snippet %s is larger than %d bytes", volid, storage.MaxSnippet)
		}
		return text, d.volumeError(volid, err)
	})
}

// readSmall reads at most MaxSnippet+1 bytes of a regular file. It rejects other files, such as a pipe that would
// block.
func readSmall(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, os.ErrInvalid
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, storage.MaxSnippet+1))
}
