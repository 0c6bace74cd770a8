package imageserver

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/storage/imagesource"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

// host is the lab's host, with a publisher on the loopback and a builder that writes its arguments to a file.
type host struct {
	t                 *testing.T
	dir               string
	publisher         *httptest.Server
	downloads, builds atomic.Int32
	buildError        atomic.Pointer[error]
}

func newHost(t *testing.T, content, checksumOf string) *host {
	h := &host{t: t, dir: t.TempDir()}
	h.publisher = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/sum" {
			fmt.Fprintf(w, "%x", sha256.Sum256([]byte(checksumOf)))
			return
		}
		h.downloads.Add(1)
		io.WriteString(w, content)
	}))
	t.Cleanup(h.publisher.Close)
	return h
}

// startLab returns a function that gets an image as a node of a new lab does.
func (h *host) startLab(buildOnly bool) func(name, kind string) (string, error) {
	t := h.t
	s := New(buildOnly, log.New(io.Discard, "", 0))
	if s.dir = h.dir; s.publishers != nil {
		s.publishers = []catalog.Source{{Name: "test", Type: catalog.TypeBuiltin}}
		for _, name := range []string{"debian:13", "other:1"} {
			s.publishers[0].Images = append(s.publishers[0].Images, catalog.Image{
				Name: name, Kind: catalog.VM, Source: "test", Format: "qcow2",
				URL: h.publisher.URL + "/image", ChecksumURL: h.publisher.URL + "/sum",
			})
		}
	}
	s.build = func(_ context.Context, kind string, o osimage.Options) (string, error) {
		if err := h.buildError.Load(); err != nil {
			return "", *err
		}
		h.builds.Add(1)
		path := filepath.Join(h.dir, kind+o.Release)
		return path, os.WriteFile(path, []byte("built "+kind+" "+o.Release), 0o644)
	}
	l := testutil.Value(net.Listen("tcp4", "127.0.0.1:0"))(t)
	var wg sync.WaitGroup
	wg.Go(func() { s.Serve(t.Context(), l) })
	t.Cleanup(wg.Wait)
	node := imagesource.Client{Dir: t.TempDir()}
	source := catalog.Source{Name: "lab", Type: catalog.TypeIndex, URL: "http://" + l.Addr().String() + "/index.json"}
	return func(name, kind string) (text string, err error) {
		image, err := node.Find(t.Context(), []catalog.Source{source}, name, kind)
		if err == nil {
			image, err = node.Resolve(t.Context(), image)
		}
		if err == nil {
			err = node.Download(t.Context(), image, func(r io.Reader, _ int64) error {
				all, err := io.ReadAll(r)
				text = string(all)
				return err
			})
		}
		return text, err
	}
}

func want(t *testing.T, text string) func(string, error) {
	return func(got string, err error) {
		t.Helper()
		if err != nil || got != text {
			t.Errorf("got %q, %v; want %q", got, err, text)
		}
	}
}

func wantError(t *testing.T, text string) func(string, error) {
	return func(got string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("got %q, %v; want an error with %q", got, err, text)
		}
	}
}

func TestAnImageIsDownloadedOnFirstUseAndKeptAcrossLabs(t *testing.T) {
	h := newHost(t, "published", "published")
	for range 2 {
		want(t, "published")(h.startLab(false)("debian:13", catalog.VM))
	}
	h.publisher.Close()
	want(t, "published")(h.startLab(false)("debian:13", catalog.VM))
	if h.downloads.Load() != 1 || h.builds.Load() != 0 {
		t.Errorf("%d downloads and %d builds, want one download", h.downloads.Load(), h.builds.Load())
	}
}

func TestOnlyDebianIsBuiltWhenThePublisherIsUnreachable(t *testing.T) {
	h := newHost(t, "", "")
	h.publisher.Close()
	get := h.startLab(false)
	want(t, "built qemu 13")(get("debian:13", catalog.VM))
	wantError(t, "can provide only debian:12 and debian:13")(get("other:1", catalog.VM))
}

func TestWrongChecksumDoesNotFallBackToBuild(t *testing.T) {
	h := newHost(t, "tampered", "published")
	wantError(t, "checksum")(h.startLab(false)("debian:13", catalog.VM))
	if left := versions(filepath.Join(h.dir, "qemu/debian_13.qcow2")); h.builds.Load() != 0 || left != nil {
		t.Errorf("%d builds, and the cache has %v", h.builds.Load(), left)
	}
}

func TestBuildOnlyContactsNoPublisherAndRetriesAFailedBuild(t *testing.T) {
	h := newHost(t, "published", "published")
	get := h.startLab(true)
	missing := errors.New("run `apt-get install mmdebstrap`")
	h.buildError.Store(&missing)
	wantError(t, "apt-get install mmdebstrap")(get("debian:12", catalog.CT))
	h.buildError.Store(nil)
	want(t, "built lxc 12")(get("debian:12", catalog.CT))
	want(t, "built qemu 13")(get("debian:13", catalog.VM))
	if h.downloads.Load() != 0 || h.builds.Load() != 2 {
		t.Errorf("%d downloads and %d builds, want two builds", h.downloads.Load(), h.builds.Load())
	}
}

func TestTheIndexOfThePublishersImagesIsValid(t *testing.T) {
	text := testutil.Value(json.Marshal(catalog.Index{Images: New(false, nil).offered()}))(t)
	listed := testutil.Value(catalog.ParseIndex(text, IndexURL))(t)
	for _, source := range catalog.Builtin() {
		for _, image := range source.Images {
			if !slices.ContainsFunc(listed, sameAs(image)) {
				t.Errorf("the index lacks %s (%s)", image.Name, image.Kind)
			}
		}
	}
}
