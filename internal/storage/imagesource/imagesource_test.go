package imagesource_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/imagesource"
	"sauh.dev/sauh/internal/storage/imagesource/imagetest"
	"sauh.dev/sauh/internal/testutil"
)

const content = "0123456789"

func gzipped(text string) string {
	var out strings.Builder
	w := gzip.NewWriter(&out)
	io.WriteString(w, text)
	w.Close()
	return out.String()
}

func download(t *testing.T, c imagesource.Client, image catalog.Image) (string, error) {
	var got []byte
	err := c.Download(t.Context(), image, func(r io.Reader, _ int64) (err error) {
		got, err = io.ReadAll(r)
		return err
	})
	return string(got), err
}

func wantContent(t *testing.T, c imagesource.Client, image catalog.Image) {
	t.Helper()
	if got, err := download(t, c, image); got != content || err != nil {
		t.Errorf("got %q: %v", got, err)
	}
}

func wantParts(t *testing.T, c imagesource.Client, want int) {
	t.Helper()
	if parts, _ := filepath.Glob(c.Dir + "/downloads/*"); len(parts) != want {
		t.Errorf("the unfinished downloads are %v, want %d", parts, want)
	}
}

func wantRequests(t *testing.T, p *imagetest.Publisher, want ...string) {
	t.Helper()
	if diff := cmp.Diff(want, p.Requests()); diff != "" {
		t.Error(diff)
	}
}

func setUp(t *testing.T) (*imagetest.Publisher, imagesource.Client, catalog.Image) {
	p := imagetest.New(t)
	image := catalog.Image{Name: "a:1", Kind: catalog.VM, URL: p.URL + "/a.raw", Format: "raw"}
	image.Checksum = p.Put("a.raw", content)
	return p, imagesource.Client{Dir: t.TempDir()}, image
}

// truncatedResponse sends the start of a file, and calls then before it closes the connection.
func truncatedResponse(first string, then func()) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(len(content)))
		io.WriteString(w, first)
		then()
	}
}

// The files in testdata were signed by GnuPG.
func TestAnApplianceIndexIsReadAsProxmoxPublishesIt(t *testing.T) {
	p, c, _ := setUp(t)
	read := func(name string) []byte { return testutil.Value(os.ReadFile("testdata/" + name))(t) }
	p.Put("aplinfo.dat.gz", gzipped(string(read("aplinfo.dat"))))
	p.Put("aplinfo.dat.asc", string(read("aplinfo.dat.asc")))
	p.Put("system/debian-13-standard_13.1-1_amd64.tar.zst", "template")
	key := testutil.Value(imagesource.ParseKey(read("key.asc")))(t)
	source := catalog.Source{Name: "site", Type: catalog.TypeAplinfo, URL: p.URL + "/aplinfo.dat.gz", Key: key}
	image := testutil.Value(c.Find(t.Context(), []catalog.Source{source}, "debian:13", catalog.CT))(t)
	if got, err := download(t, c, image); got != "template" || err != nil {
		t.Errorf("got %q: %v", got, err)
	}
}

func TestTheBuiltinKeysAreProxmoxsReleaseKeys(t *testing.T) {
	var got []string
	for _, s := range catalog.Builtin() {
		got = append(got, imagesource.Fingerprints(s.Key)...)
	}
	want := []string{"24B30F06ECC1836A4E5EFECBA7BCD1420BFE778E", "F4E136C67CDCE41AE6DE6FC81140AF8F639E0C39"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestAnIndexWithoutAValidSignatureIsNeitherUsedNorSaved(t *testing.T) {
	for want, corrupt := range map[string]func(*imagetest.Publisher, *catalog.Source){
		"no valid signature": func(p *imagetest.Publisher, _ *catalog.Source) { p.Put("index.json", `{"images": []}`) },
		"unknown entity":     func(_ *imagetest.Publisher, s *catalog.Source) { s.Key = imagetest.New(t).Key },
		"must be signed":     func(p *imagetest.Publisher, _ *catalog.Source) { p.Handle("index.json.asc", nil) },
		"does not protect a": func(p *imagetest.Publisher, _ *catalog.Source) {
			p.Publish(catalog.Image{Name: "a", Kind: catalog.VM, URL: "a.raw", ChecksumURL: "SUMS"})
		},
	} {
		p, c, image := setUp(t)
		source := p.Publish(image)
		corrupt(p, &source)
		if images, err := c.Fetch(t.Context(), source); images != nil || err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("got %v, %v; want %q", images, err, want)
		}
		if _, _, known := c.Saved(source); known {
			t.Errorf("%s: the index was saved", want)
		}
	}
}

func TestOnlyPublicKeysAreAccepted(t *testing.T) {
	var private bytes.Buffer
	testutil.Must(t, imagetest.New(t).Signer.SerializePrivate(&private, nil))
	for text, want := range map[string]string{
		private.String(): "private key", "": "not an", "ssh-ed25519 AAAA": "not an",
	} {
		_, err := imagesource.ParseKey([]byte(text))
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
}

func TestUnreachableSourceDoesNotFallBackToAnother(t *testing.T) {
	p, c, image := setUp(t)
	second := catalog.Source{Name: "second", Images: []catalog.Image{image, {Name: "b:1", Kind: catalog.VM}}}
	sources := []catalog.Source{p.Publish(image), second}
	if got, err := c.Find(t.Context(), sources, "a:1", catalog.VM); got.Source != "site" {
		t.Errorf("got %+v: %v", got, err)
	}
	p.Handle("index.json", nil)
	_, err := c.Find(t.Context(), sources, "a:1", catalog.VM)
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "sauh image source set site --disable")
	testutil.Value(c.Find(t.Context(), sources, "b:1", catalog.VM))(t)
	testutil.Value(c.FindSaved(t.Context(), sources, "a:1", catalog.VM))(t)
	_, err = c.FindSaved(t.Context(), sources, "a", catalog.VM)
	testutil.WantErrorWith(t, err, model.ErrNotFound, "but it has a:1;")
	_, err = c.FindSaved(t.Context(), sources, "a:1", catalog.CT)
	testutil.WantErrorWith(t, err, model.ErrNotFound, "only a VM image")
}

func TestAnImageIsResolvedDecompressedAndSaved(t *testing.T) {
	p, c, image := setUp(t)
	image.URL, image.Compression, image.Checksum, image.ChecksumURL = p.URL+"/a.raw.gz", "gz", "", p.URL+"/SUMS"
	p.Handle("SUMS", func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no mirror", http.StatusBadGateway) })
	_, err := c.Resolve(t.Context(), image)
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "no mirror")
	sum := strings.TrimPrefix(p.Put("a.raw.gz", gzipped(content)), "sha256:")
	p.Put("SUMS", sum+"  b.raw.gz\n")
	_, err = c.Resolve(t.Context(), image)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "no SHA-256 or SHA-512 checksum for a.raw.gz")
	p.Put("SUMS", sum+"  a.raw.gz\n")
	path := filepath.Join(t.TempDir(), "a.raw")
	testutil.Must(t, c.Save(t.Context(), testutil.Value(c.Resolve(t.Context(), image))(t), path))
	if got, err := os.ReadFile(path); string(got) != content {
		t.Errorf("got %q: %v", got, err)
	}
	wantParts(t, c, 0)
}

func TestAFailedDownloadLeavesNothing(t *testing.T) {
	p, c, image := setUp(t)
	fails := func(kind error, want string) {
		t.Helper()
		err := c.Download(t.Context(), image, func(io.Reader, int64) error { panic("an unverified file was used") })
		testutil.WantErrorWith(t, err, kind, want)
		wantParts(t, c, 0)
	}
	p.Put("a.raw", "something else")
	fails(model.ErrInvalid, "checksum mismatch")
	p.Handle("a.raw", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", fmt.Sprint(1<<60))
	})
	fails(storage.ErrNoSpace, "of free space in")
	p.Handle("a.raw", nil)
	fails(model.ErrUnavailable, "404")
}

func TestAnInterruptedDownloadReconnects(t *testing.T) {
	p, c, image := setUp(t)
	p.Handle("a.raw", truncatedResponse(content[:4], func() { p.Put("a.raw", content) }))
	wantContent(t, c, image)
	wantRequests(t, p, "a.raw", "a.raw bytes=4-")

	ignoresRanges := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, content) }
	p.Handle("a.raw", truncatedResponse(content[:4], func() { p.Handle("a.raw", ignoresRanges) }))
	wantContent(t, c, image)
	wantParts(t, c, 0)
}

func TestACanceledDownloadIsResumedByTheNext(t *testing.T) {
	for first, want := range map[string][]string{"0123": {"a.raw bytes=4-"}, "xxxx": {"a.raw bytes=4-", "a.raw"}} {
		p, c, image := setUp(t)
		p.Handle("a.raw", truncatedResponse(first, func() {}))
		ctx, cancel := context.WithCancel(t.Context())
		c.Log = func(format string, _ ...any) {
			if strings.HasSuffix(format, "retrying") {
				cancel()
			}
		}
		testutil.WantErrorWith(t, c.Download(ctx, image, nil), model.ErrUnavailable, "a retry continues after 4")
		cancel()
		wantParts(t, c, 1)
		p.Put("a.raw", content)
		p.Requests()
		wantContent(t, c, image)
		wantRequests(t, p, want...)
		wantParts(t, c, 0)
	}
}

func TestConcurrentDownloadsOfOneImageDoNotMix(t *testing.T) {
	_, c, image := setUp(t)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() { wantContent(t, c, image) })
	}
	wg.Wait()
	wantParts(t, c, 0)
}
