package storages

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

// FilesDeps are the dependencies of [Files].
type FilesDeps struct {
	Storages *Service
	Tasks    *task.List
	Peers    *peer.Client
	// CopyAttached makes the QEMU of a running guest on this node copy one of its disks to a new volume on the same
	// storage. It returns model.ErrNotFound if no such guest has the volume.
	CopyAttached func(ctx context.Context, volid string, a storage.Allocation, t *task.Task) (storage.Volume, error)
}

// Files uploads and downloads files to this node's storages. It implements api.StorageFiles.
type Files struct{ FilesDeps }

// NewFiles returns a new [Files]. It starts nothing.
func NewFiles(d FilesDeps) *Files {
	return &Files{FilesDeps: d}
}

func (s *Files) fileStore(name, content string) (storage.FileStore, error) {
	d, err := s.Storages.Driver(name)
	if err != nil {
		return nil, err
	}
	if !s.Storages.Quorate() {
		return nil, state.WriteError("add a file to "+name, store.ErrNoQuorum)
	}
	k, ok := d.(storage.FileStore)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid,
			"storage '%s' does not support files; use a storage of type dir or nfs", name)
	}
	if content == storage.Snippets {
		snippets, err := snippetsOf(d, name)
		return snippetReceiver{k, snippets, func(file string) error {
			return s.Storages.checkNotCopiedHere(name + ":" + storage.Snippets + "/" + file)
		}}, err
	}
	return k, nil
}

// CheckFile implements api.StorageFiles.
func (s *Files) CheckFile(ctx context.Context, name string, f storage.File) error {
	if err := s.Check(ctx, name, f); !mayBeIdentical(f, err) {
		return err
	}
	return nil
}

// mayBeIdentical reports whether an upload was refused only because a file of that name exists, which may have the same
// content.
func mayBeIdentical(f storage.File, err error) bool {
	_, copied := errors.AsType[copiedHereError](err)
	return !f.Replace && !copied && errors.Is(err, storage.ErrExists)
}

// Check returns an error if a storage would refuse a file whose name a user has chosen.
func (s *Files) Check(ctx context.Context, name string, f storage.File) error {
	if catalog.IsReserved(f.Name) { // other users' guests would be created from it
		return model.Invalidf("filename", "%s is reserved for the image catalog; choose another name", f.Name)
	}
	k, err := s.fileStore(name, f.Content)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
	defer cancel()
	return k.CheckFile(ctx, f)
}

// Upload implements api.StorageFiles.
func (s *Files) Upload(
	ctx context.Context, name string, f storage.File, sum api.Checksum, r io.Reader,
) (string, error) {
	checked, err := sum.Reader(r)
	if err != nil {
		return "", err
	}
	if err := s.Check(ctx, name, f); mayBeIdentical(f, err) {
		return s.uploadExisting(ctx, name, f, checked)
	} else if err != nil {
		return "", err
	}
	read := &notifyingReader{r: checked, done: make(chan struct{})}
	upid, err := s.Tasks.Start(ctx, "imgcopy", name, func(ctx context.Context, t *task.Task) error {
		defer read.end()
		storage.Phase(ctx, model.PhaseCopy)
		return s.Receive(ctx, name, f, sum, read, t.Logf)
	})
	if err != nil {
		return "", err
	}
	select {
	case <-read.done:
	case <-ctx.Done(): // the task's read from r then fails, too
	}
	return upid, nil
}

// Receive saves what r returns as a file. sum is only for the log: r verifies it. Errors are those of
// [storage.FileStore].
func (s *Files) Receive(
	ctx context.Context, name string, f storage.File, sum api.Checksum, r io.Reader, logf func(string, ...any),
) error {
	release, err := s.Storages.Hold(ctx, "transfer of "+f.Name, name)
	if err != nil {
		return err
	}
	defer release()
	k, err := s.fileStore(name, f.Content)
	if err != nil {
		return err
	}
	logf("file %s, content type %s", f.Name, f.Content)
	v, err := k.ReceiveFile(ctx, f, storage.ProgressReader(ctx, r, f.Size))
	if err != nil {
		return err
	}
	if sum.Algorithm != "" {
		logf("%s checksum verified", sum.Algorithm)
	}
	logf("saved %s (%s)", v.ID, units.FormatBytes(v.Used))
	return nil
}

// notifyingReader closes done when r is no longer being read.
type notifyingReader struct {
	r    io.Reader
	once sync.Once
	done chan struct{}
}

func (d *notifyingReader) Read(p []byte) (int, error) {
	n, err := d.r.Read(p)
	if err != nil {
		d.end()
	}
	return n, err
}

func (d *notifyingReader) end() { d.once.Do(func() { close(d.done) }) }

// Download implements api.StorageFiles.
func (s *Files) Download(
	ctx context.Context, name string, f storage.File, sum api.Checksum, from api.Source,
) (string, error) {
	if err := from.Check(); err != nil {
		return "", err
	}
	if _, err := sum.Reader(nil); err != nil {
		return "", err
	}
	if err := s.Check(ctx, name, f); errors.Is(err, storage.ErrExists) {
		return s.DownloadExisting(ctx, name, f, sum, err)
	} else if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "download", name, func(ctx context.Context, t *task.Task) error {
		t.Logf("downloading %s", from)
		storage.Phase(ctx, model.PhaseDownload)
		body, size, err := fetch.Open(ctx, s.withProxy(from))
		if err != nil {
			return err
		}
		defer body.Close()
		f.Size = size
		checked, err := sum.Reader(body)
		if err != nil {
			return err
		}
		if from.Compression != "" {
			checked, f.Size = storage.ProgressReader(ctx, checked, size), 0
			ctx = storage.WithProgress(ctx, func(int64, int64) {}) // only the compressed size is known
		}
		plain, err := fetch.Decompress(ctx, checked, from.Compression)
		if err != nil {
			return err
		}
		defer plain.Close()
		defer body.Close() // first, because the decompressor may be waiting for it
		return s.Receive(ctx, name, f, sum, plain, t.Logf)
	})
}

// QuerySource implements api.StorageFiles.
func (s *Files) QuerySource(ctx context.Context, from api.Source) (api.SourceInfo, error) {
	return fetch.Head(ctx, s.withProxy(from))
}

// withProxy applies http_proxy from datacenter.cfg. `sauh doctor` reports an invalid setting.
func (s *Files) withProxy(from api.Source) api.Source {
	from.Proxy, _ = state.DatacenterIn(s.Storages.Cache.Snapshot()).HTTPProxy()
	return from
}

// ImageFile resolves an import image, given as a path or as a volume such as "nas:import/x.ova/disk.vmdk", to a path.
func (s *Service) ImageFile(ctx context.Context, image string) (string, error) {
	if strings.HasSuffix(strings.ToLower(image), ".ovf") {
		return "", model.Errorf(model.ErrInvalid, "%s describes an appliance and is not a disk image: import it with "+
			"`sauh vm import`, or with Import in the storage's file list", image)
	}
	if storage.IsTemplate(image) {
		return "", model.Errorf(model.ErrInvalid, "%s is a container template, not a disk image: use it with "+
			"`sauh ct create`", image)
	}
	name, isVolume := state.VolumeStorage(image)
	if !isVolume {
		return decodedPath(ctx, image)
	}
	d, err := s.Driver(name)
	if err != nil {
		return "", err
	}
	// the driver itself rejects import images
	if storage.Lockless(d) && !storage.IsImport(image) {
		return "", model.Invalidf("import-from", "%s is on a server that this node does not mount, "+
			"so concurrent writes by a guest cannot be detected; clone its guest, or export the disk to a file first "+
			"with `sauh vm disk export`", image)
	}
	volid, member := storage.SplitArchive(image)
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	if plain := storage.UnescapeImport(volid); plain != volid && storage.IsImport(volid) {
		if file, err := pathOf(ctx, d, plain); err == nil {
			return file + member, nil
		}
	}
	file, err := pathOf(ctx, d, volid)
	return file + member, err
}

// decodedPath returns the file that a path with %20 or %2C stands for, if it exists, and the path itself otherwise.
func decodedPath(ctx context.Context, image string) (string, error) {
	path, member := storage.SplitArchive(image)
	plain := storage.UnescapeImport(path)
	if plain == path {
		return image, nil
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	return storage.CallOrAbandon(ctx, func() (string, error) {
		if _, err := os.Stat(plain); err == nil {
			return plain + member, nil
		}
		return image, nil
	}, func(cause error) error { return storage.Unreachablef("image %s is not responding: %v", plain, cause) })
}
