package storages

import (
	"cmp"
	"context"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs"
)

// snippetStore is a driver whose snippets can be listed, created and deleted.
type snippetStore interface {
	ListSnippets(ctx context.Context) ([]storage.Volume, error)
	SnippetPath(volid string) (string, error)
	CheckSnippet(ctx context.Context, f storage.File) error
	ReceiveSnippet(ctx context.Context, f storage.File, r io.Reader) (storage.Volume, error)
	DeleteSnippet(ctx context.Context, volid string) error
}

var (
	_ snippetStore = (*dir.Driver)(nil)
	_ snippetStore = (*nfs.Driver)(nil)
)

func isSnippet(volid string) bool {
	_, name, _ := strings.Cut(volid, ":")
	return strings.HasPrefix(name, storage.Snippets+"/")
}

func snippetsOf(d any, name string) (snippetStore, error) {
	snippets, ok := d.(snippetStore)
	if !ok {
		return nil, model.Invalidf("content", "cannot manage snippets on storage '%s': use a directory, or an NFS "+
			"export that this node mounts", name)
	}
	return snippets, nil
}

// snippetReceiver is a storage.FileStore that receives snippets instead of the storage's other files.
type snippetReceiver struct {
	storage.FileStore
	snippets snippetStore
	// checkName refuses a name that is taken by a guest's stored copy of another node's snippet.
	checkName func(name string) error
}

func (k snippetReceiver) CheckFile(ctx context.Context, f storage.File) error {
	return cmp.Or(k.checkName(f.Name), k.snippets.CheckSnippet(ctx, f))
}

func (k snippetReceiver) ReceiveFile(ctx context.Context, f storage.File, r io.Reader) (storage.Volume, error) {
	if err := k.checkName(f.Name); err != nil {
		return storage.Volume{}, err
	}
	return k.snippets.ReceiveSnippet(ctx, f, r)
}

// copiedHereError wraps a model.ErrExists for a name that is taken by a stored copy of a snippet, and not necessarily
// by a file on the storage.
type copiedHereError struct{ error }

func (e copiedHereError) Unwrap() error { return e.error }

// checkNotCopiedHere refuses the name of a snippet that a guest on this node uses as a stored copy from another node. A
// new file would replace that copy.
func (s *Service) checkNotCopiedHere(volid string) error {
	for _, g := range s.fileUsers(volid) {
		if source := s.CopiedFrom(g.VMID, volid); source != "" && source != s.Node {
			return copiedHereError{model.Errorf(model.ErrExists,
				"a guest on node %s uses %s from node %s; choose another name", s.Node, volid, source)}
		}
	}
	return nil
}

// checkSnippetUnused refuses a snippet that a guest needs.
func (s *Service) checkSnippetUnused(volid string) error {
	var ids []string
	for _, g := range s.fileUsers(volid) {
		ids = append(ids, g.VMID.String())
	}
	switch len(ids) {
	case 0:
		return nil
	case 1:
		return model.Errorf(model.ErrBusy, "guest %s or one of its snapshots uses %s as hookscript or in cicustom; "+
			"remove that reference first", ids[0], volid)
	}
	return model.Errorf(model.ErrBusy, "guests %s or their snapshots use %s as hookscript or in cicustom; remove "+
		"those references first", strings.Join(ids, ", "), volid)
}

// deleter returns the function that deletes a volume or a snippet, unless a guest needs the snippet.
func (s *Service) deleter(d storage.Driver, name, volid string) (func(context.Context, string) error, error) {
	if !isSnippet(volid) {
		return d.Delete, nil
	}
	snippets, err := snippetsOf(d, name)
	if err != nil {
		return nil, err
	}
	return snippets.DeleteSnippet, s.checkSnippetUnused(volid)
}
