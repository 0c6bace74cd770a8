// Package webui serves the web UI, which is built from the sources in web/ into dist and embedded. The files are public
// and hold no data: the UI gets everything from the API.
package webui

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"
)

//go:embed dist
var dist embed.FS

// contentSecurityPolicy allows no inline script and no request to another origin. Inline styles are allowed because
// xterm.js creates style elements without a nonce, and data: images because noVNC draws its cursor with them.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; " +
	"img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; " +
	"frame-ancestors 'none'"

// writeTimeout limits how long a client that does not read can hold a connection.
const writeTimeout = 2 * time.Minute

// file loads and compresses its contents on the first request, so that a node without visitors spends no memory.
type file struct {
	contentType string
	plain       func() []byte
	gzipped     func() []byte
	etag        func() string
}

type handler struct {
	files map[string]*file // by URL path
	api   http.Handler
}

// New returns a handler that serves the UI and passes all other requests to api.
func New(api http.Handler) http.Handler {
	h := &handler{files: map[string]*file{}, api: api}
	_ = fs.WalkDir(dist, "dist", func(name string, entry fs.DirEntry, _ error) error { // embedded files have no errors
		if contentType := contentTypeOf(name); contentType != "" && !entry.IsDir() {
			h.files[strings.TrimPrefix(name, "dist")] = newFile(name, contentType)
		}
		return nil
	})
	return h
}

// contentTypeOf does not use package mime, whose table depends on the host's files.
func contentTypeOf(name string) string {
	return map[string]string{
		".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8",
		".txt": "text/plain; charset=utf-8", ".svg": "image/svg+xml", ".woff2": "font/woff2",
	}[path.Ext(name)]
}

func newFile(name, contentType string) *file {
	f := &file{contentType: contentType}
	f.plain = func() []byte {
		data, _ := dist.ReadFile(name) // it was just listed
		return data
	}
	f.gzipped = sync.OnceValue(func() []byte {
		var out bytes.Buffer
		w, _ := gzip.NewWriterLevel(&out, gzip.BestCompression) // the level is valid, and a buffer takes any write
		_, _ = w.Write(f.plain())
		_ = w.Close()
		return out.Bytes()
	})
	f.etag = sync.OnceValue(func() string { return fmt.Sprintf(`W/"%.12x"`, sha256.Sum256(f.plain())) })
	return f
}

// find returns the file for a request, or nil if the API is to answer it. Every view has its own URL, so a browser gets
// the page for any path that is not the API's; other clients get the API's 404.
func (h *handler) find(r *http.Request) *file {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return nil
	}
	first, _, _ := strings.Cut(strings.TrimLeft(r.URL.Path, "/"), "/")
	switch {
	case first == "api2" || first == "metrics":
		return nil
	case first == "assets" || first != "index.html" && h.files[r.URL.Path] != nil:
		return h.files[r.URL.Path]
	case first == "" || strings.Contains(r.Header.Get("Accept"), "text/html"):
		return h.files["/index.html"]
	}
	return nil
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	// A browser must never take an API response, which can hold a guest's text, for a page or a script.
	header.Set("X-Content-Type-Options", "nosniff")
	f := h.find(r)
	if f == nil {
		h.api.ServeHTTP(w, r)
		return
	}
	if page := consolePage(r); page != "" {
		http.Redirect(w, r, page, http.StatusFound)
		return
	}
	header.Set("Content-Type", f.contentType)
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("Vary", "Accept, Accept-Encoding")
	header.Set("ETag", f.etag())
	header.Set("Cache-Control", "no-cache")
	if strings.HasPrefix(r.URL.Path, "/assets/") { // their names contain a hash of their contents
		header.Set("Cache-Control", "public, max-age=31536000, immutable")
	}
	body := f.plain
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") && f.contentType != "font/woff2" {
		header.Set("Content-Encoding", "gzip")
		body = f.gzipped
	}
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout)) // a test's recorder has none
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(body()))
}
