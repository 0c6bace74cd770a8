// Package fetch downloads files from web servers and verifies their checksums.
//
// It writes nothing: a [storage.FileStore] consumes its readers, and leaves nothing behind if reading fails. Invariant:
// a reader of this package returns io.EOF only if the file is complete and is the requested one. Start reading with
// [Open] and [Checksum.Reader].
package fetch

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

const (
	// ResponseTimeout bounds the wait for a server's response headers, and idleTimeout the wait for its next bytes.
	ResponseTimeout = 30 * time.Second
	idleTimeout     = time.Minute
)

// Source is where a file is fetched from.
type Source struct {
	URL string // http or https
	// InsecureSkipVerify disables the verification of the server's certificate.
	InsecureSkipVerify bool
	// Proxy is used for HTTP and HTTPS. If it is nil, the proxy environment variables apply.
	Proxy *url.URL
	// Timeout replaces ResponseTimeout, for a server that creates the file on request.
	Timeout time.Duration
	// Compression is for [Decompress]. Open returns the file as it is served.
	Compression string
}

// String returns the URL for logs and errors. It omits the user information and the query, which may hold secrets.
func (s Source) String() string {
	u, err := url.Parse(s.URL)
	if err != nil {
		return "(invalid URL)"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path, RawPath: u.RawPath}).String()
}

// Info is the server's metadata for a file.
type Info struct {
	Name string // "" if the URL has none
	Type string // such as application/octet-stream
	Size int64  // bytes; -1 if unknown
}

// Check returns model.ErrInvalid unless the URL is a valid HTTP or HTTPS URL.
func (s Source) Check() error {
	u, err := url.Parse(s.URL)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return model.Invalidf("url", "%q is not a valid download URL: it must start with http:// or https://", s)
	}
	return nil
}

// Open starts a download. The caller closes file. size is 0 if the server does not report it. Errors: model.ErrInvalid
// and model.ErrUnavailable. Read also returns the latter if the download is interrupted or stalls for a minute.
func Open(ctx context.Context, from Source) (file io.ReadCloser, size int64, err error) {
	file, _, size, err = OpenAt(ctx, from, 0)
	return file, size, err
}

// OpenAt is [Open] for the rest of a file. start is offset, or 0 if the server sends the whole file. size is that of
// the whole file.
func OpenAt(ctx context.Context, from Source, offset int64) (file io.ReadCloser, start, size int64, err error) {
	if err := from.Check(); err != nil {
		return nil, 0, 0, err
	}
	reading, cancel := context.WithCancel(ctx)
	resp, err := request(reading, http.MethodGet, from, offset) //nolint:bodyclose // idleReader.Close does
	if err != nil {
		cancel()
		return nil, 0, 0, err
	}
	file = &idleReader{body: resp.Body, cancel: cancel, from: from}
	if resp.StatusCode == http.StatusOK {
		return file, 0, max(0, resp.ContentLength), nil
	}
	var last int64
	_, err = fmt.Sscanf(resp.Header.Get("Content-Range"), "bytes %d-%d/%d", &start, &last, &size)
	if err == nil && start == offset && last == size-1 {
		return file, start, size, nil
	}
	file.Close()
	return OpenAt(ctx, from, 0)
}

// ReadAll returns a small document, such as an index. It refuses a redirection from HTTPS to HTTP, because TLS may be
// all that authenticates the content. Errors are those of Open.
func ReadAll(ctx context.Context, from Source, limit int64) ([]byte, error) {
	if err := from.Check(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, ResponseTimeout+max(ResponseTimeout, from.Timeout))
	defer cancel()
	resp, err := request(ctx, http.MethodGet, from, 0)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	for r := resp.Request; r.Response != nil; r = r.Response.Request {
		if r.URL.Scheme == "http" && r.Response.Request.URL.Scheme == "https" {
			return nil, model.Errorf(model.ErrUnavailable, "cannot download %s: the server redirects to plain HTTP",
				from)
		}
	}
	text, err := io.ReadAll(io.LimitReader(resp.Body, limit+1))
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "download of %s was interrupted: %v", from, err)
	}
	if int64(len(text)) > limit {
		return nil, model.Errorf(model.ErrInvalid, "%s is larger than %d MiB; check the URL", from, limit>>20)
	}
	return text, nil
}

// Head requests a file's metadata. Errors are those of Open.
func Head(ctx context.Context, from Source) (Info, error) {
	if err := from.Check(); err != nil {
		return Info{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, ResponseTimeout)
	defer cancel()
	resp, err := request(ctx, http.MethodHead, from, 0)
	if err != nil {
		return Info{}, err
	}
	defer resp.Body.Close()
	info := Info{
		Name: path.Base(resp.Request.URL.Path), Type: resp.Header.Get("Content-Type"), Size: resp.ContentLength,
	}
	if _, params, err := mime.ParseMediaType(resp.Header.Get("Content-Disposition")); err == nil &&
		params["filename"] != "" {
		info.Name = params["filename"]
	}
	if info.Name == "/" || info.Name == "." {
		info.Name = ""
	}
	return info, nil
}

// idleReader cancels a download when one Read blocks for idleTimeout. Time between reads, as when the storage is slow,
// does not count.
type idleReader struct {
	body   io.ReadCloser
	cancel context.CancelFunc
	from   Source
}

func (p *idleReader) Read(b []byte) (int, error) {
	idle := time.AfterFunc(idleTimeout, p.cancel)
	n, err := p.body.Read(b)
	idle.Stop()
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	return n, model.Errorf(model.ErrUnavailable, "download of %s was interrupted: %v", p.from, err)
}

func (p *idleReader) Close() error {
	p.cancel()
	return p.body.Close()
}

// request returns a response of 200, or, with an offset, one of 206 or 416. The caller closes its body.
func request(ctx context.Context, method string, from Source, offset int64) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, from.URL, http.NoBody)
	if err != nil {
		return nil, model.Invalidf("url", "cannot download %s", from)
	}
	if offset > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", offset))
	}
	proxy := http.ProxyFromEnvironment
	if from.Proxy != nil {
		proxy = http.ProxyURL(from.Proxy)
	}
	client := &http.Client{Transport: &http.Transport{
		Proxy: proxy, DisableKeepAlives: true, DisableCompression: true,
		ResponseHeaderTimeout: cmp.Or(from.Timeout, ResponseTimeout),
		//nolint:gosec // requested by the caller
		TLSHandshakeTimeout: ResponseTimeout, TLSClientConfig: &tls.Config{InsecureSkipVerify: from.InsecureSkipVerify},
	}}
	resp, err := client.Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err
	}
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "cannot download %s: %v", from, err)
	}
	code := resp.StatusCode
	ranged := code == http.StatusPartialContent || code == http.StatusRequestedRangeNotSatisfiable
	if code == http.StatusOK || ranged && offset > 0 {
		return resp, nil
	}
	defer resp.Body.Close()
	return nil, model.Errorf(model.ErrUnavailable, "cannot download %s: the server returned %s%s",
		from, resp.Status, reason(resp, from))
}

// reason returns the explanation of a server that has failed to create a file on request.
func reason(resp *http.Response, from Source) string {
	if from.Timeout == 0 || resp.StatusCode < http.StatusInternalServerError ||
		!strings.HasPrefix(resp.Header.Get("Content-Type"), "text/plain") {
		return ""
	}
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 1024)) // on an error, the status alone is reported
	return fmt.Sprintf(" (%q)", strings.Join(strings.Fields(string(text)), " "))
}
