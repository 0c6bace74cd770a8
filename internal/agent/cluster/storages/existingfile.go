package storages

import (
	"context"
	"fmt"
	"io"
	"os"
	"syscall"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// DownloadExisting handles a download request whose target file already exists. As in Proxmox VE, it succeeds without a
// transfer if the file has the requested checksum. exists is the storage's error.
func (s *Files) DownloadExisting(
	ctx context.Context, name string, f storage.File, sum api.Checksum, exists error,
) (upid string, err error) {
	refusal := fmt.Errorf("refusing to override existing file: %w", exists) // clients match on these words
	if sum == (api.Checksum{}) {
		return "", refusal
	}
	volid := name + ":" + f.Content + "/" + f.Name
	return s.Tasks.Start(ctx, "download", name, func(ctx context.Context, t *task.Task) error {
		if err := s.verify(ctx, name, f, sum); err != nil {
			t.Logf("cannot use the existing file: %v", err)
			return refusal
		}
		t.Logf("%s already has this %s checksum; nothing to download", volid, sum.Algorithm)
		return nil
	})
}

// uploadExisting handles an upload whose target file already exists, and may be needed by other users' guests. It
// succeeds only if the content is the same, as when Packer uploads its ISO image again.
func (s *Files) uploadExisting(ctx context.Context, name string, f storage.File, r io.Reader) (upid string, err error) {
	volid := name + ":" + f.Content + "/" + f.Name
	switch same, err := s.hasContent(ctx, name, f, r); {
	case err != nil:
		return "", err
	case !same:
		return "", model.Errorf(storage.ErrExists, "%s already exists with different content: "+
			"choose another file name, delete it first, or replace it with `sauh storage upload --overwrite`", volid)
	}
	return s.Tasks.Start(ctx, "imgcopy", name, func(_ context.Context, t *task.Task) error {
		t.Logf("%s already has this content; nothing to save", volid)
		return nil
	})
}

// contentComparer is a driver that compares a file itself, because the node cannot open it.
type contentComparer interface {
	HasContent(ctx context.Context, f storage.File, r io.Reader) (bool, error)
}

func (s *Files) hasContent(ctx context.Context, name string, f storage.File, r io.Reader) (same bool, err error) {
	if d, _ := s.Storages.Driver(name); d != nil { // s.read below reports the error
		if unmounted, ok := d.(contentComparer); ok {
			return unmounted.HasContent(ctx, f, r)
		}
	}
	err = s.read(ctx, name, f, func(file io.Reader) error {
		same, err = storage.SameContent(file, r)
		return err
	})
	return same, err
}

// verify compares the checksum of a file.
func (s *Files) verify(ctx context.Context, name string, f storage.File, sum api.Checksum) error {
	return s.read(ctx, name, f, func(file io.Reader) error {
		checked, err := sum.Reader(file)
		if err == nil {
			_, err = io.Copy(io.Discard, checked)
		}
		return err
	})
}

// read calls use with the content of a file. It fails on a storage that the node does not mount.
func (s *Files) read(ctx context.Context, name string, f storage.File, use func(io.Reader) error) error {
	path, err := s.Storages.VolumePath(ctx, name+":"+f.Content+"/"+f.Name)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	defer context.AfterFunc(ctx, func() { _ = file.Close() })() // interrupts the read
	return use(file)
}
