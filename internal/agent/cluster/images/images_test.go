package images_test

import (
	"compress/gzip"
	"context"
	"crypto/sha512"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/imagesource/imagetest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

// fixture is a node with the storage nas, and an image server that is its source "site" and has the VM image a:1.
type fixture struct {
	*agenttest.Node
	*imagetest.Publisher
	t      *testing.T
	images *images.Service
	dir    string
}

func newFixture(t *testing.T) *fixture {
	s := &fixture{Node: agenttest.NewNode(t), Publisher: imagetest.New(t), t: t}
	s.images, s.dir = s.Member.Images, s.StorageFor("nas", "import,vztmpl")
	s.release("first")
	testutil.Must(t, s.add("site", catalog.TypeIndex, "index.json"))
	return s
}

func (s *fixture) release(content string) {
	sum := s.Publisher.Put("a.raw", content)
	s.Publish(catalog.Image{Name: "a:1", Kind: catalog.VM, User: "joe", URL: "a.raw", Checksum: sum})
}

func (s *fixture) add(name, typ, file string) error {
	return s.images.AddImageSource(s.t.Context(), name, typ,
		map[string]string{"url": s.URL + "/" + file, "key": base64.StdEncoding.EncodeToString(s.Key)})
}

func (s *fixture) ensure(on *images.Service, preferred string) (string, error) {
	return on.Ensure(s.t.Context(), images.Request{Name: "a:1", Kind: model.VM, Storage: preferred}, s.t.Logf)
}

func (s *fixture) pull() error {
	p := api.ImagePull{Name: "a:1", Kind: catalog.VM, Allowed: func(string) bool { return true }}
	return s.Run(s.images.PullImage(s.t.Context(), p))
}

func (s *fixture) wantContent(volid, want string) {
	s.t.Helper()
	path := testutil.Value(s.Member.Storages.VolumePath(s.t.Context(), volid))(s.t)
	if got, err := os.ReadFile(path); string(got) != want {
		s.t.Errorf("%s contains %q, want %q: %v", volid, got, want, err)
	}
}

// wantFiles also counts hidden files.
func (s *fixture) wantFiles(want int) {
	s.t.Helper()
	var files []string
	for _, pattern := range []string{s.dir + "/import/*", s.dir + "/template/cache/*", s.images.Dir + "/downloads/*"} {
		files = append(files, testutil.Value(filepath.Glob(pattern))(s.t)...)
	}
	if len(files) != want {
		s.t.Errorf("the files are %v, want %d", files, want)
	}
}

func wantFailure(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestACachedImageNeedsNoSourceAndIsNeverReplaced(t *testing.T) {
	s := newFixture(t)
	first := testutil.Value(s.ensure(s.images, ""))(t)
	s.release("second")
	s.Requests()
	if again, err := s.ensure(s.images, ""); again != first || s.Requests() != nil {
		t.Errorf("got %s, or the source was contacted: %v", again, err)
	}
	testutil.Must(t, s.pull())
	second := testutil.Value(s.ensure(s.images, ""))(t)
	s.wantContent(first, "first")
	s.wantContent(second, "second")
	want := []api.Image{{
		Name: "a:1", Kind: "qemu", Title: "a:1", Source: "site", User: "joe", Cached: []string{second, first},
	}}
	if diff := cmp.Diff(want, testutil.Value(s.images.Images(t.Context()))(t)); diff != "" {
		t.Error(diff)
	}
	s.Requests()
	testutil.Must(t, s.pull())
	if slices.Contains(s.Requests(), "a.raw") {
		t.Error("the current version was downloaded again")
	}
	upload := storage.File{Content: storage.Import, Name: filepath.Base(second)}
	_, err := s.Member.Backend.Files.Upload(t.Context(), "nas", upload, api.Checksum{}, strings.NewReader("forged"))
	testutil.WantErrorWith(t, err, model.ErrInvalid, "reserved for the image catalog")
	s.wantFiles(2)
}

func TestConcurrentImagePullsDownloadOncePerNode(t *testing.T) {
	s := newFixture(t)
	deps := s.images.Deps
	deps.Dir = t.TempDir()
	other := images.New(deps)
	var downloading, tasks sync.WaitGroup
	downloading.Add(2) // a third download panics
	s.Handle("a.raw", func(w http.ResponseWriter, _ *http.Request) {
		downloading.Done()
		downloading.Wait()
		io.WriteString(w, "first")
	})
	got := make([]string, 4)
	for i, node := range []*images.Service{s.images, s.images, other, other} {
		tasks.Go(func() {
			var err error
			if got[i], err = s.ensure(node, ""); err != nil {
				t.Error(err)
			}
		})
	}
	tasks.Wait()
	if len(slices.Compact(got)) != 1 {
		t.Errorf("the volumes are %v", got)
	}
	s.wantContent(got[0], "first")
	s.wantFiles(1)
}

func TestAFailedPullLeavesNothing(t *testing.T) {
	s := newFixture(t)
	s.Publisher.Put("a.raw", "tampered")
	wantFailure(t, s.pull(), "checksum mismatch")
	s.Publisher.Put("index.json", `{"images": []}`)
	wantFailure(t, s.pull(), "no valid signature")
	s.Server.Close()
	wantFailure(t, s.pull(), "image source site: cannot download")
	wantFailure(t, s.Run(s.images.UpdateImageSources(t.Context())), "connection refused")
	if got := testutil.Value(s.images.ImageSources(t.Context()))(t); got[0].Error == "" || got[0].Images != 1 {
		t.Errorf("the sources are %+v", got)
	}
	s.wantFiles(0)
}

func TestDownloadUsesThePreferredStorageOrASharedOne(t *testing.T) {
	for preferred, want := range map[string]string{"local": "local:", "disks": "shared:"} {
		s := newFixture(t)
		disks := "dir: disks\n\tpath " + t.TempDir() + "\n\tcontent images\n"
		s.Node.Put(state.StorageCfgKey, disks)
		_, err := s.ensure(s.images, preferred)
		testutil.WantErrorWith(t, err, model.ErrInvalid, "`sauh pvesm set disks --content images,import`")
		s.Node.Put(state.StorageCfgKey, fmt.Sprintf("%sdir: local\n\tpath %s\n\tcontent import\n"+
			"dir: shared\n\tpath %s\n\tcontent import\n\tshared 1\n", disks, t.TempDir(), t.TempDir()))
		if got, err := s.ensure(s.images, preferred); !strings.HasPrefix(got, want) {
			t.Errorf("preferred storage %s: got %s: %v", preferred, got, err)
		}
		_, err = s.images.PullImage(t.Context(), api.ImagePull{Name: "a:1", Kind: catalog.VM, Storage: "disks"})
		testutil.WantErrorWith(t, err, model.ErrInvalid, "does not allow content type import")
		none := func(string) bool { return false }
		_, err = s.images.PullImage(t.Context(), api.ImagePull{Name: "a:1", Kind: catalog.VM, Allowed: none})
		testutil.WantErrorWith(t, err, model.ErrForbidden, "Datastore.AllocateTemplate")
	}
}

func TestSourcesAreVerifiedBeforeTheyAreSavedAndPrecedeTheBuiltinOnes(t *testing.T) {
	s, ctx := newFixture(t), t.Context()
	s.images.Builtin = []catalog.Source{{
		Name: "debian", Builtin: true, Images: []catalog.Image{{Name: "a:1", Kind: catalog.VM, Source: "debian"}},
	}}
	before := s.Get(images.SourcesKey)
	s.Publisher.Put("unsigned.json", `{"images": []}`)
	wantFailure(t, s.add("other", catalog.TypeIndex, "unsigned.json"), "must be signed")
	wantFailure(t, s.add("other", catalog.TypeAplinfo, "index.json"), "check the source's URL and type")
	wantFailure(t, s.add("debian", catalog.TypeIndex, "index.json"), "already exists")
	set := func(name, key, value string) error {
		return s.images.ChangeImageSource(ctx, name, api.Edit{Set: map[string]string{key: value}})
	}
	wantFailure(t, set("site", "key", string(imagetest.New(t).Key)), "no valid signature")
	wantFailure(t, set("debian", "url", s.URL), "only these settings: disable")
	wantFailure(t, set("none", "disable", "1"), "does not exist")
	wantFailure(t, s.images.RemoveImageSource(ctx, "debian"), "is built in")
	wantFailure(t, images.ValidateFile(nil, []byte("builtin: debain\n\tdisable 1\n")), "no built-in source")
	if after := s.Get(images.SourcesKey); after != before {
		t.Errorf("images.cfg is now %q", after)
	}
	testutil.Value(s.ensure(s.images, ""))(t)
	wantSource := func(want string, copies int) {
		t.Helper()
		if got, err := s.images.Find(ctx, "a:1", model.VM); got.Source != want || len(got.Cached) != copies {
			t.Errorf("got %+v, want source %q: %v", got, want, err)
		}
	}
	wantSource("site", 1)
	testutil.Must(t, s.images.RemoveImageSource(ctx, "site"))
	wantSource("debian", 0)
	testutil.Must(t, set("debian", "disable", "1"))
	wantSource("", 0)
}

func TestAnImageThatWasJustPublishedIsFound(t *testing.T) {
	s := newFixture(t)
	s.Publish(catalog.Image{Name: "b", Kind: catalog.CT, URL: "b.tar", Checksum: s.Publisher.Put("b.tar", "b")})
	s.wantContent(testutil.Value(s.images.Ensure(t.Context(), images.Request{Name: "b", Kind: model.CT}, t.Logf))(t),
		"b")
}

func TestTheBuilderBuildsAnImageOnce(t *testing.T) {
	s := newFixture(t)
	s.Node.Put(model.ConfigPrefix+"datacenter.cfg", "http_proxy: "+s.URL+"\n")
	var builds []string
	built := filepath.Join(t.TempDir(), "built")
	s.images.Build = func(_ context.Context, kind string, o osimage.Options) (string, error) {
		builds = append(builds, kind+" "+o.Release+" "+o.Mirror+" "+fmt.Sprint(o.Proxy))
		return built, os.WriteFile(built, []byte("built"), 0o600)
	}
	testutil.Must(t,
		s.images.AddImageSource(t.Context(), "local", catalog.TypeBuilder, map[string]string{"url": s.URL}))
	for range 2 {
		volid := testutil.Value(s.images.Ensure(t.Context(), images.Request{Name: "debian:13", Kind: model.CT},
			t.Logf))(t)
		s.wantContent(volid, "built")
	}
	if _, err := os.Stat(built); err == nil || !slices.Equal(builds, []string{"lxc 13 " + s.URL + " " + s.URL}) {
		t.Errorf("the builds are %v, or their file was kept: %v", builds, err)
	}
}

func TestATemplateIsDownloadedUnderThePublishersName(t *testing.T) {
	s := newFixture(t)
	const name = "debian-13-standard_13.1-1_amd64.tar.zst"
	s.Publisher.Put("system/"+name, "template")
	s.PutSigned("aplinfo.dat", fmt.Sprintf("Package: debian-13-standard\nVersion: 13.1-1\nType: lxc\nOS: debian-13\n"+
		"Section: system\nLocation: system/%s\nsha512sum: %x\nDescription: Debian\n", name,
		sha512.Sum512([]byte("template"))))
	testutil.Must(t, s.add("templates", catalog.TypeAplinfo, "aplinfo.dat"))
	rows := testutil.Value(s.images.Templates(t.Context()))(t)
	if len(rows) != 1 || rows[0]["template"] != name || rows[0]["os"] != "debian-13" ||
		rows[0]["headline"] != "Debian" {
		t.Fatalf("the templates are %v", rows)
	}
	download := func(name string) error { return s.Run(s.images.DownloadTemplate(t.Context(), "nas", name)) }
	wantFailure(t, download("none.tar.zst"), "no such template")
	testutil.Must(t, download(name))
	testutil.Must(t, download(name))
	s.wantContent("nas:vztmpl/"+name, "template")
	testutil.Must(t, os.WriteFile(filepath.Join(s.dir, "template/cache", name), []byte("edited"), 0o600))
	wantFailure(t, download(name), "refusing to override")
	s.wantContent("nas:vztmpl/"+name, "edited")
}

func TestACompressedURLIsVerifiedAndDecompressed(t *testing.T) {
	s := newFixture(t)
	var packed strings.Builder
	w := gzip.NewWriter(&packed)
	io.WriteString(w, "disk")
	w.Close()
	_, sum, _ := strings.Cut(s.Publisher.Put("disk.raw.gz", packed.String()), ":")
	download := func(sum, compression string) error {
		return s.Run(s.Member.Backend.Files.Download(t.Context(), "nas",
			storage.File{Content: storage.Import, Name: "disk.raw"},
			api.Checksum{Algorithm: "sha256", Value: sum},
			api.Source{URL: s.URL + "/disk.raw.gz", Compression: compression}))
	}
	wantFailure(t, download(strings.Repeat("0", 64), "gz"), "checksum mismatch")
	wantFailure(t, download(sum, "bz2"), "not compressed with bz2")
	s.wantFiles(0)
	testutil.Must(t, download(sum, "gz"))
	s.wantContent("nas:import/disk.raw", "disk")
}
