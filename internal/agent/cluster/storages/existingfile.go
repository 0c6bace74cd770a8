package storages

import (
	"context"
	"fmt"
	"io"
	"os"
	"syscall"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/storage"
)

// DownloadExisting answers a download to a file that exists. As in Proxmox VE, it succeeds without a transfer if the
// file has the requested checksum. exists is the storage's error.
func (s *Files) DownloadExisting(
	ctx context.Context, name string, f storage.File, sum api.Checksum, exists error,
) (upid string, err error) {
	refusal := fmt.Errorf("refusing to override existing file: %w", exists) // clients match on these words
	if sum == (api.Checksum{}) {
		return "", refusal
	}
	volid := name + ":" + f.Content + "/" + f.Name
	return s.Tasks.Start(ctx, "download", name, func(ctx context.Context, t *task.Task) error {
		if err := s.verify(ctx, name, f.Content, volid, sum); err != nil {
			t.Logf("cannot use the existing file: %v", err)
			return refusal
		}
		t.Logf("%s already has this %s checksum; nothing to download", volid, sum.Algorithm)
		return nil
	})
}

// verify reads a file and compares its checksum. It fails on a storage that the node does not mount.
func (s *Files) verify(ctx context.Context, name, content, volid string, sum api.Checksum) error {
	k, err := s.keeper(name, content)
	if err != nil {
		return err
	}
	locate := s.Storages.VolumePath
	if content == storage.Import {
		locate = k.FileToImport
	}
	path, err := locate(ctx, volid)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	defer context.AfterFunc(ctx, func() { _ = file.Close() })() // which ends the copy below
	checked, err := sum.Reader(file)
	if err == nil {
		_, err = io.Copy(io.Discard, checked)
	}
	return err
}
