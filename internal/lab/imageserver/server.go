// Package imageserver is the image source of a lab, whose nodes have no route out. It runs on the host, lists the
// catalog's built-in images in an index, and gets each one when a node first asks for its checksum.
//
// Invariant: a file that a node gets was verified against its publisher's checksum, or built from packages that apt has
// verified. A wrong checksum is an error, never a reason to build. Start reading with [Server.Serve].
package imageserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/vm/osimage"
)

const (
	// Service is the name of the lab's service that runs a [Server].
	Service = "images"
	// Address is where it listens, in the lab's management network.
	Address = lab.SupervisorAddress + ":8080"
	// IndexURL is the URL of the image source.
	IndexURL = "http://" + Address + "/index.json"
	// cacheDir keeps the publishers' images across labs. Built images are in osimage.DefaultCacheDir.
	cacheDir = "/var/cache/sauh/lab/downloads"
)

// Server serves the index and the images.
type Server struct {
	dir        string
	publishers []catalog.Source
	build      func(ctx context.Context, kind string, o osimage.Options) (path string, err error)
	log        *log.Logger
}

// New returns a server. With buildOnly it offers only Debian, and never contacts a publisher.
func New(buildOnly bool, logger *log.Logger) *Server {
	s := &Server{dir: cacheDir, build: images.BuildDebian, log: logger}
	if !buildOnly {
		s.publishers = catalog.Builtin()
	}
	return s
}

// Serve returns when ctx is done. A download or build continues if the node that asked for it gives up.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	mux := http.NewServeMux()
	index := catalog.Index{Images: s.offered()}
	for _, image := range index.Images {
		e := &entry{get: func() (string, error) { return s.get(ctx, image) }}
		mux.HandleFunc("GET /"+image.ChecksumURL, s.handle(e, serveChecksum))
		mux.HandleFunc("GET /"+image.URL, s.handle(e, serveFile))
	}
	mux.HandleFunc("GET /index.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(index) // an error means that the node has disconnected
	})
	server := &http.Server{Handler: mux, ErrorLog: s.log, ReadHeaderTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func serveChecksum(w http.ResponseWriter, _ *http.Request, f file) { fmt.Fprintln(w, f.sha256) }

func serveFile(w http.ResponseWriter, r *http.Request, f file) { http.ServeFile(w, r, f.path) }

func (s *Server) handle(e *entry, respond func(http.ResponseWriter, *http.Request, file)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		f, err := e.file()
		if err != nil {
			s.log.Printf("%s: %v", r.URL.Path, err)
			http.Error(w, "the lab's host: "+err.Error(), http.StatusBadGateway)
			return
		}
		respond(w, r, f)
	}
}

// entry gets an image once. After a failure, or if its file was deleted, the next request tries again.
type entry struct {
	get func() (path string, err error)

	mu   sync.Mutex
	last file
}

func (e *entry) file() (file, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.last.unchanged() {
		return e.last, nil
	}
	path, err := e.get()
	if err != nil {
		return file{}, err
	}
	e.last, err = readFile(path)
	return e.last, err
}
