package api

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

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

// StorageFiles brings files to storages that this node reaches: images of CDs, and of disks to import.
type StorageFiles interface {
	// CheckFile says what speaks against a file before any of it is sent. Errors as [storage.Keeper].
	CheckFile(ctx context.Context, name string, f storage.File) error
	// Upload begins a task that writes what r gives into a storage. It returns when r is at its end, or when nobody reads it any more.
	Upload(ctx context.Context, name string, f storage.File, sum Checksum, r io.Reader) (upid string, err error)
	// Download begins a task that fetches a file.
	Download(ctx context.Context, name string, f storage.File, sum Checksum, from Source) (upid string, err error)
	// AskSource says what a server tells of a file.
	AskSource(ctx context.Context, from Source) (SourceInfo, error)
}

// Checksum is what a file must have; the zero value asks for none.
type Checksum = fetch.Checksum

// Source is where a file is fetched from.
type Source = fetch.Source

// SourceInfo is what a server tells of a file.
type SourceInfo = fetch.Info

// uploadPatience bounds an upload that one node passes on to another: 100 GiB at 3 MiB/s.
const uploadPatience = 10 * time.Hour

func (s *server) storageFileRoutes() []route {
	place := func(what string) string { return "POST /nodes/{node}/storage/{storage}/" + what }
	upload := patient(uploadPatience, onNode(place("upload"), nil, fileParams()...))
	upload.stream, upload.fileBody = s.upload, true
	from := []param{required(text("url")), flag("verify-certificates")}
	return []route{
		upload,
		onNode(place("download-url"), s.download, append(append(fileParams(), from...), refused(text("compression")))...),
		onNode("GET /nodes/{node}/query-url-metadata", s.askSource, from...),
	}
}

// fileParams are optional here: of an upload they come with the file.
func fileParams() []param {
	return []param{
		ours(oneOf("content", storage.ISO, storage.Import)), ours(short("filename", 255)),
		text("checksum"), oneOf("checksum-algorithm", "md5", "sha1", "sha224", "sha256", "sha384", "sha512"),
	}
}

// wantedFile is the file that parameters describe, when all are there.
func wantedFile(a args) (f storage.File, sum Checksum, err error) {
	errs := map[string]string{}
	for _, name := range []string{"content", "filename"} {
		if a[name] == "" {
			errs[name] = "property is missing and it is not optional"
		}
	}
	for name, needs := range map[string]string{"checksum": "checksum-algorithm", "checksum-algorithm": "checksum"} {
		if a.has(name) && !a.has(needs) {
			errs[needs] = "missing property - '" + name + "' requires this property"
		}
	}
	if len(errs) > 0 {
		return f, sum, invalid(errs)
	}
	return storage.File{Content: a["content"], Name: a["filename"]}, Checksum{Algorithm: a["checksum-algorithm"], Value: a["checksum"]}, nil
}

// upload takes a file as it comes. Parameters may stand in the address, too: then a client that waits for a 100 (Continue) is told what
// speaks against the file before it sends it.
func (s *server) upload(w http.ResponseWriter, r *http.Request, c *call) error {
	if c.args.has("filename") {
		if err := s.checkUpload(r, c.args); err != nil {
			if strings.EqualFold(r.Header.Get("Expect"), "100-continue") {
				r.Body = http.NoBody // reading it would ask for the file
			}
			return afterBody(r, err)
		}
	}
	upid, err := s.receive(r, c.args)
	if err != nil {
		return afterBody(r, err)
	}
	_, _ = io.Copy(io.Discard, r.Body) // of a file that the task gave up
	return s.reply(w, r, upid)
}

// afterBody is err once the client has sent all: many read no answer before.
func afterBody(r *http.Request, err error) error {
	_, _ = io.Copy(io.Discard, r.Body)
	return err
}

func (s *server) checkUpload(r *http.Request, a args) error {
	f, _, err := wantedFile(a)
	if err != nil {
		return err
	}
	f.Size = max(0, r.ContentLength)
	return s.b.Files.CheckFile(r.Context(), a["storage"], f)
}

// receive reads the parameters that come before the file, and begins the task with it.
func (s *server) receive(r *http.Request, a args) (string, error) {
	parts, err := r.MultipartReader()
	if err != nil {
		return "", errorf(http.StatusBadRequest, "a file is sent as multipart/form-data, with the fields content and filename: %v", err)
	}
	sp := spec{params: append(fileParams(), text("node"), text("storage"))}
	for {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) {
			return "", invalidParam("filename", "no file was sent: it is the part of this name")
		} else if err != nil {
			return "", errorf(http.StatusBadRequest, "the upload broke off: %v", err)
		}
		value, isFile, err := partValue(part)
		if err != nil {
			return "", errorf(http.StatusBadRequest, "the upload broke off: %v", err)
		}
		name := part.FormName()
		if old, twice := a[name]; twice && old != value {
			return "", invalidParam(name, "duplicate parameter (already defined in URI) with conflicting values!")
		}
		a[name] = value
		if errs := sp.check(a); len(errs) > 0 {
			return "", invalid(errs)
		}
		if !isFile {
			continue
		}
		f, sum, err := wantedFile(a)
		if err != nil {
			return "", err
		}
		f.Size = max(0, r.ContentLength)
		upid, err := s.b.Files.Upload(r.Context(), a["storage"], f, sum, &lastPart{part, parts})
		return upid, err
	}
}

// partValue is a part's text, or the name of the file that it is. mime/multipart would cut a path off it, and a name with one is refused.
func partValue(part *multipart.Part) (value string, isFile bool, err error) {
	_, params, err := mime.ParseMediaType(part.Header.Get("Content-Disposition"))
	if name, is := params["filename"]; is && err == nil {
		return name, true, nil
	}
	b, err := io.ReadAll(io.LimitReader(part, maxBody))
	return string(b), false, err
}

// lastPart gives a part of a body to its end, and an error if the body does not end there.
type lastPart struct {
	*multipart.Part
	parts *multipart.Reader
}

func (l *lastPart) Read(p []byte) (int, error) {
	n, err := l.Part.Read(p)
	if !errors.Is(err, io.EOF) {
		return n, brokenOff(err)
	}
	next, err := l.parts.NextPart()
	if err == nil {
		err = invalidParam(next.FormName(), "this came after the file: send the file last")
	}
	if errors.Is(err, io.EOF) {
		return n, io.EOF
	}
	return n, brokenOff(err)
}

func brokenOff(err error) error {
	if err == nil || KindOf(err) != "" {
		return err
	}
	return model.Errorf(model.ErrUnavailable, "the upload broke off: %v", err)
}

func (s *server) download(ctx context.Context, c *call) (any, error) {
	if c.args.has("compression") {
		return nil, invalidParam("compression", "files are kept as they come: leave this out, and unpack what is compressed before")
	}
	f, sum, err := wantedFile(c.args)
	if err != nil {
		return nil, err
	}
	upid, err := s.b.Files.Download(ctx, c.args["storage"], f, sum, sourceOf(c.args))
	return upid, err
}

func sourceOf(a args) Source {
	return Source{URL: a["url"], AnyCertificate: cmp.Or(a["verify-certificates"], "1") == "0"}
}

func (s *server) askSource(ctx context.Context, c *call) (any, error) {
	info, err := s.b.Files.AskSource(ctx, sourceOf(c.args))
	if err != nil {
		return nil, err
	}
	o := obj{}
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
