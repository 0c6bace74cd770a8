package dir_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

func TestASnippetIsASmallFileBelowSnippets(t *testing.T) {
	path := t.TempDir()
	if err := errors.Join(
		os.MkdirAll(filepath.Join(path, "snippets/dir"), 0o755),
		os.WriteFile(filepath.Join(path, "snippets/user.yaml"), []byte("#cloud-config\n"), 0o600),
		os.WriteFile(filepath.Join(path, "snippets/empty"), nil, 0o600),
		os.WriteFile(filepath.Join(path, "snippets/large"), make([]byte, storage.MaxSnippet+1), 0o600),
		os.WriteFile(filepath.Join(path, "secret"), []byte("x"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	d := open(t, dir.Config{Name: "nas", Path: path, Content: []string{"snippets"}})
	for volid, want := range map[string]string{"nas:snippets/user.yaml": "#cloud-config\n", "nas:snippets/empty": ""} {
		if text, err := d.Snippet(t.Context(), volid); err != nil || text == nil || string(text) != want {
			t.Errorf("%s is %q, %v", volid, text, err)
		}
	}
	for volid, want := range map[string]error{
		"nas:snippets/none":      storage.ErrNotFound,
		"nas:snippets/dir":       storage.ErrUnavailable,
		"nas:snippets/large":     model.ErrInvalid,
		"nas:snippets/../secret": model.ErrInvalid,
		"nas:secret":             model.ErrInvalid,
		"other:snippets/empty":   model.ErrInvalid,
	} {
		if _, err := d.Snippet(t.Context(), volid); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", volid, err, want)
		}
	}
	images := open(t, dir.Config{Name: "nas", Path: path, Content: []string{"images"}})
	if _, err := images.Snippet(t.Context(), "nas:snippets/empty"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a storage for images returns snippets: %v", err)
	}
}
