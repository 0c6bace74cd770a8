package storage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"strings"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

// uploadTimeout bounds a forwarded upload: 100 GiB at 3 MiB/s.
const uploadTimeout = 10 * time.Hour

// Files serves uploads and downloads to storages.
type Files struct {
	files api.StorageFiles
}

// NewFiles returns a handler that uses the given dependencies.
func NewFiles(files api.StorageFiles) *Files {
	return &Files{files: files}
}

// Routes returns the routes that h serves.
func (h *Files) Routes() []rest.Route {
	place := func(what string) string { return "POST /nodes/{node}/storage/{storage}/" + what }
	upload := rest.WithTimeout(uploadTimeout, rest.OnNode(place("upload"), nil, uploadParams()...))
	upload.Stream, upload.FileBody = h.upload, true
	from := []rest.Param{rest.Required(rest.Secret(rest.Text("url"))), rest.Flag("verify-certificates")}
	return []rest.Route{
		upload,
		rest.OnNode(place("content/{volume...}"), h.copyVolume, rest.Required(rest.Text("target")),
			rest.Text("target_node")),
		rest.OnNode(place("download-url"), h.download,
			append(append(fileParams(storage.ISO, storage.Template, storage.Import), from...),
				rest.OneOf("compression", fetch.Compressions()...))...),
		rest.OnNode("GET /nodes/{node}/query-url-metadata", h.querySource, from...),
	}
}

// fileParams are declared optional, because an upload sends them in its body.
func fileParams(contents ...string) []rest.Param {
	return []rest.Param{
		rest.NoSchema(rest.OneOf("content", contents...)), rest.NoSchema(rest.MaxText("filename", 255)),
		rest.Text("checksum"), rest.OneOf("checksum-algorithm", "md5", "sha1", "sha224", "sha256", "sha384", "sha512"),
	}
}

func uploadParams() []rest.Param {
	return append(fileParams(storage.ISO, storage.Template, storage.Import, storage.Snippets), rest.Flag("overwrite"))
}

// uploadedFile is requestedFile for an upload. Snippets, which Proxmox VE cannot upload, require more than ISO images:
// cloud-init runs them as root in the guests that use them. Replacing a file requires the privilege to delete it.
func uploadedFile(c *rest.Call) (storage.File, api.Checksum, error) {
	f, sum, err := requestedFile(c.Args)
	f.Replace = c.Args.Bool("overwrite")
	if f.Replace && strings.ContainsFunc(c.Args["filename"], func(r rune) bool { return r > unicode.MaxASCII }) {
		return f, sum, rest.InvalidParam("filename", "would be saved as %s, which may be an unrelated file; "+
			"give that name to overwrite it", f.Name)
	}
	if err == nil && (f.Replace || f.Content == storage.Snippets) {
		err = c.Caller.Need("/storage/"+c.Args["storage"], "Datastore.Allocate")
	}
	return f, sum, err
}

// requestedFile returns the file that the parameters describe, or an error if some are missing.
func requestedFile(a rest.Args) (f storage.File, sum api.Checksum, err error) {
	errs := map[string]string{}
	for _, name := range []string{"content", "filename"} {
		if a[name] == "" {
			errs[name] = "property is missing and it is not optional"
		}
	}
	for name, needs := range map[string]string{"checksum": "checksum-algorithm", "checksum-algorithm": "checksum"} {
		if a.Has(name) && !a.Has(needs) {
			errs[needs] = "missing property - '" + name + "' requires this property"
		}
	}
	if len(errs) > 0 {
		return f, sum, rest.InvalidParams(errs)
	}
	f = storage.File{Content: a["content"], Name: storage.UploadName(a["filename"])}
	return f, api.Checksum{Algorithm: a["checksum-algorithm"], Value: a["checksum"]}, nil
}

// upload streams a file to a storage. If the parameters are also in the URL, a client that waits for 100 Continue gets
// any error before it sends the file.
func (h *Files) upload(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	if c.Args.Has("filename") {
		if err := h.checkUpload(r, c); err != nil {
			if strings.EqualFold(r.Header.Get("Expect"), "100-continue") {
				r.Body = http.NoBody // reading it would send 100 Continue
			}
			return drainAndFail(r, err)
		}
	}
	upid, err := h.receive(r, c)
	if err != nil {
		return drainAndFail(r, err)
	}
	_, _ = io.Copy(io.Discard, r.Body) // the rest of a file that the task stopped reading
	return rest.Reply(w, r, upid)
}

// drainAndFail drains the body and returns err, because many clients read the response only after sending everything.
func drainAndFail(r *http.Request, err error) error {
	_, _ = io.Copy(io.Discard, r.Body)
	return err
}

func (h *Files) checkUpload(r *http.Request, c *rest.Call) error {
	f, _, err := uploadedFile(c)
	if err != nil {
		return err
	}
	f.Size = max(0, r.ContentLength)
	return h.files.CheckFile(r.Context(), c.Args["storage"], f)
}

// receive reads the form fields that precede the file, and starts the upload task.
func (h *Files) receive(r *http.Request, c *rest.Call) (string, error) {
	a := c.Args
	parts, err := r.MultipartReader()
	if err != nil {
		return "", rest.Errorf(http.StatusBadRequest,
			"the file must be sent as multipart/form-data with the fields content and filename: %v", err)
	}
	sp := rest.Spec{Params: append(uploadParams(), rest.Text("node"), rest.Text("storage"))}
	for {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) {
			return "", rest.InvalidParam("filename", "no file was sent; send it as the form part with this name")
		} else if err != nil {
			return "", rest.Errorf(http.StatusBadRequest, "the upload was interrupted: %v", err)
		}
		value, isFile, err := partValue(part)
		if err != nil {
			return "", rest.Errorf(http.StatusBadRequest, "the upload was interrupted: %v", err)
		}
		name := part.FormName()
		if old, twice := a[name]; twice && old != value {
			return "", rest.InvalidParam(name, "duplicate parameter (already defined in URI) with conflicting values!")
		}
		a[name] = value
		if errs := sp.Check(a); len(errs) > 0 {
			return "", rest.InvalidParams(errs)
		}
		if !isFile {
			continue
		}
		f, sum, err := uploadedFile(c)
		if err != nil {
			return "", err
		}
		f.Size = max(0, r.ContentLength)
		upid, err := h.files.Upload(r.Context(), a["storage"], f, sum, &lastPart{part, parts})
		return upid, err
	}
}

// partValue returns a part's text, or its file name. It parses the header itself, because mime/multipart would strip a
// path from the name, and such a name must be refused.
func partValue(part *multipart.Part) (value string, isFile bool, err error) {
	_, params, err := mime.ParseMediaType(part.Header.Get("Content-Disposition"))
	if name, is := params["filename"]; is && err == nil {
		return name, true, nil
	}
	b, err := io.ReadAll(io.LimitReader(part, rest.MaxBody))
	return string(b), false, err
}

// lastPart reads a multipart part, and fails if the body does not end after it.
type lastPart struct {
	*multipart.Part
	parts *multipart.Reader
}

func (l *lastPart) Read(p []byte) (int, error) {
	n, err := l.Part.Read(p)
	if !errors.Is(err, io.EOF) {
		return n, interrupted(err)
	}
	next, err := l.parts.NextPart()
	if err == nil {
		err = model.Errorf(model.ErrInvalid, "field %q follows the file; send the file last", next.FormName())
	}
	if errors.Is(err, io.EOF) {
		return n, io.EOF
	}
	return n, interrupted(err)
}

func interrupted(err error) error {
	if err == nil || api.KindOf(err) != "" {
		return err
	}
	return model.Errorf(model.ErrUnavailable, "the upload was interrupted: %v", err)
}

func (h *Files) download(ctx context.Context, c *rest.Call) (any, error) {
	f, sum, err := requestedFile(c.Args)
	if err != nil {
		return nil, err
	}
	upid, err := h.files.Download(ctx, c.Args["storage"], f, sum, sourceOf(c.Args))
	return upid, err
}

func sourceOf(a rest.Args) api.Source {
	return api.Source{
		URL: a["url"], InsecureSkipVerify: cmp.Or(a["verify-certificates"], "1") == "0", Compression: a["compression"],
	}
}

func (h *Files) querySource(ctx context.Context, c *rest.Call) (any, error) {
	info, err := h.files.QuerySource(ctx, sourceOf(c.Args))
	if err != nil {
		return nil, err
	}
	o := rest.Object{}
	if info.Name != "" {
		o["filename"] = info.Name
	}
	if info.Type != "" {
		o["mimetype"] = info.Type
	}
	if info.Size >= 0 {
		o["size"] = info.Size
	}
	return o, nil
}
