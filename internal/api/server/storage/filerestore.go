package storage

import (
	"context"
	"encoding/base64"
	"errors"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	// clientTimeout bounds each write to a client that does not read. It ends before the download counts as stalled.
	clientTimeout = storage.StallTimeout - time.Minute
	// maxEncodedPath is PATH_MAX in base64, with the name of a file system.
	maxEncodedPath = 6000
	// A listing counts as a large response from largeListing on, and is refused above maxListing. Both are bytes of
	// paths.
	largeListing, maxListing = 256 << 10, 16 << 20
)

// FileRestore serves single files of backups.
type FileRestore struct {
	files   api.BackupFiles
	backups api.BackupCatalog
	large   *rest.Limiter
}

// NewFileRestore returns a handler that uses the given dependencies.
func NewFileRestore(files api.BackupFiles, backups api.BackupCatalog, large *rest.Limiter) *FileRestore {
	return &FileRestore{files: files, backups: backups, large: large}
}

// Routes returns the routes that h serves.
func (h *FileRestore) Routes() []rest.Route {
	const at = "GET /nodes/{node}/storage/{storage}/file-restore/"
	volume, file := rest.Required(rest.Text("volume")), rest.Required(rest.MaxText("filepath", maxEncodedPath))
	download := rest.WithTimeout(rest.NoTimeout, rest.OnNode(at+"download", nil, volume, file, rest.Flag("tar")))
	download.Stream = h.download
	return []rest.Route{rest.OnNode(at+"list", h.list, volume, file), download}
}

// MayHaveBackups refuses a user who may use no backup of the storage, before the storage is read.
func MayHaveBackups(c *rest.Call) error {
	acl := "/storage/" + c.Args["storage"]
	if c.Caller.Has(acl, "Datastore.Allocate") {
		return nil
	}
	return c.Caller.Need(acl, "Datastore.AllocateSpace")
}

// target returns the backup and the path that a request names, if the user may read them. It runs for each request, so
// a backup that has been pruned is not served from an open session.
func (h *FileRestore) target(ctx context.Context, c *rest.Call) (volid, name string, err error) {
	id, volume := c.Args["storage"], c.Args["volume"]
	if owner, below, _ := strings.Cut(volume, ":"); owner == id {
		volume = below
	} else if strings.HasPrefix(below, storage.Backup+"/") {
		return "", "", rest.InvalidParam("volume", "volume '%s' is not on storage '%s'", volume, id)
	}
	volid = id + ":" + storage.Backup + "/" + strings.TrimPrefix(volume, storage.Backup+"/")
	if name, err = decodePath(c.Args["filepath"]); err != nil {
		return "", "", err
	}
	ctx, cancel := context.WithTimeout(ctx, backupsTimeout)
	defer cancel()
	b, err := h.backups.Find(ctx, volid)
	if err == nil {
		err = api.MayUseBackup(c.Caller, id, b)
	}
	if err == nil && b.Type == backup.Cluster {
		err = rest.InvalidParam("volume", "it has the cluster's configuration; use `sauh backup extract`")
	}
	return volid, name, err
}

func decodePath(encoded string) (string, error) {
	if encoded == "/" {
		return encoded, nil
	}
	decoded, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || strings.ContainsRune(string(decoded), 0) {
		return "", rest.InvalidParam("filepath",
			"must be / or a path in base64, such as the filepath of a listed entry")
	}
	return path.Join("/", string(decoded)), nil
}

func (h *FileRestore) list(ctx context.Context, c *rest.Call) (any, error) {
	limited, cancel := context.WithTimeout(ctx, backupsTimeout)
	defer cancel()
	volid, dir, err := h.target(limited, c)
	if err != nil {
		return nil, err
	}
	entries, err := h.files.List(limited, volid, dir)
	if errors.Is(err, context.DeadlineExceeded) {
		e := rest.Errorf(http.StatusServiceUnavailable, "the backup is still being read; repeat the request")
		e.Kind = api.KindOf(model.ErrBusy)
		return nil, e
	} else if err != nil {
		return nil, err
	}
	rows, size := make([]api.BackupFile, len(entries)), 0
	for i, e := range entries {
		rows[i] = fileRow(dir, e)
		if size += len(rows[i].Path); size > maxListing {
			return nil, backup.TooManyEntries(dir)
		}
	}
	if size >= largeListing {
		err = h.large.Hold(ctx, c)
	}
	return rows, err
}

func fileRow(dir string, e backup.Entry) api.BackupFile {
	name := path.Join(dir, e.Name)
	row := api.BackupFile{
		Path: []byte(name), Name: path.Base(name), Type: e.Type, Modified: e.Modified, FileSystem: e.FileSystem,
	}
	if !e.Type.IsDir() {
		row.Leaf = 1
	}
	if e.Type == backup.RegularFile {
		row.Size = new(e.Size)
	}
	return row
}

func (h *FileRestore) download(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	var e backup.Entry
	volid, name, err := h.target(r.Context(), c)
	if err == nil {
		e, err = h.files.Stat(r.Context(), volid, name)
	}
	c.Audit(r, err)
	if err != nil {
		return err
	}
	out := &attachment{w: rest.WithWriteTimeout(w, clientTimeout), entry: e}
	if c.Args.Bool("tar") {
		out.format = backup.Tar
	} else if e.Type.IsDir() {
		out.format = backup.Zip
	}
	if err = h.files.Download(r.Context(), volid, name, out.format, out); err == nil {
		err = out.finish()
	}
	if err != nil && out.begun {
		c.Audit(r, err) // the client cannot be told why
		// Without the headers, a client would repeat the request, or blame the node.
		_ = http.NewResponseController(w).Flush()
		// breaks the connection, so that the client does not mistake a part for the whole file
		panic(http.ErrAbortHandler)
	}
	return err
}

// attachment is the response of a download. It holds back its last byte until the download is known to be intact,
// because a response that has reached its Content-Length can no longer fail.
type attachment struct {
	w      http.ResponseWriter
	entry  backup.Entry
	format backup.Packing
	begun  bool
	sent   int64
	held   []byte
}

func (a *attachment) begin() {
	if a.begun {
		return
	}
	a.begun = true
	name := strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || strings.ContainsRune(`/\"`+string(unicode.ReplacementChar), r) {
			return '_'
		}
		return r
	}, a.entry.Name)
	if a.entry.Name == "/" {
		name = "root"
	}
	// The guest controls the content, which a browser must not run as a page of the web UI.
	header := a.w.Header()
	header.Set("Content-Type", "application/octet-stream")
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Cache-Control", "no-store")
	header.Set("Content-Disposition",
		mime.FormatMediaType("attachment", map[string]string{"filename": name + string(a.format)}))
	if a.format == backup.Plain {
		header.Set("Content-Length", strconv.FormatInt(a.entry.Size, 10))
	}
}

func (a *attachment) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if a.sent += int64(len(p)); a.format == backup.Plain && a.sent > a.entry.Size {
		return 0, errors.New("the file is larger than its listed size; retry, or use another backup")
	}
	a.begin()
	for _, part := range [][]byte{a.held, p[:len(p)-1]} {
		if _, err := a.w.Write(part); err != nil {
			return 0, err
		}
	}
	a.held = append(a.held[:0], p[len(p)-1])
	return len(p), nil
}

func (a *attachment) finish() error {
	a.begin()
	_, err := a.w.Write(a.held)
	return err
}
