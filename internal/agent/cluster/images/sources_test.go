package images_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/imagesource/imagetest"
	"sauh.dev/sauh/internal/testutil"
)

func TestDisablingSourceVerificationWarns(t *testing.T) {
	s := newFixture(t)
	for _, c := range []struct {
		form string
		warn bool
	}{{"url=" + s.URL + "/index.json", false}, {"delete=key", true}, {"comment=ours", false}} {
		r := httptest.NewRequestWithContext(rest.WithLocal(t.Context()), http.MethodPut,
			"https://n1"+api.Prefix+"/sauh/images/sources/site", strings.NewReader(c.form))
		w := httptest.NewRecorder()
		s.Member.Handler.ServeHTTP(w, r)
		warning := w.Header().Get(api.WarningHeader)
		if w.Code != http.StatusOK || strings.Contains(warning, "neither a signature nor HTTPS") != c.warn {
			t.Errorf("%s: got %d %s, and the warning %q", c.form, w.Code, w.Body, warning)
		}
	}
}

func TestCachedImageIsNotReusedAfterSourceKeyOrURLChanges(t *testing.T) {
	s, other := newFixture(t), imagetest.New(t)
	testutil.Value(s.ensure(s.images, ""))(t)
	change := func(key, value, content string) {
		t.Helper()
		s.release(content)
		testutil.Must(t, s.images.ChangeImageSource(t.Context(), "site", api.Edit{Set: map[string]string{key: value}}))
		s.wantContent(testutil.Value(s.ensure(s.images, ""))(t), content)
	}
	s.Signer = other.Signer
	change("key", string(other.Key), "second")
	s.Publisher = other
	change("url", other.URL+"/index.json", "third")
	if n := strings.Count(fmt.Sprint(s.Dump().Keys), "images/listed/"); n != 1 {
		t.Errorf("the store has %d lists of images", n)
	}
}

func TestNodeThatCannotReadASourceStillListsItsImages(t *testing.T) {
	s, publisher := newFixture(t), imagetest.New(t)
	builtin := catalog.Source{Name: "debian", Builtin: true}
	for _, name := range []string{"a:1", "b", "c"} {
		builtin.Images = append(builtin.Images, catalog.Image{
			Name: name, Kind: catalog.VM, Source: "debian", Format: "raw",
			URL: publisher.URL + "/disk", Checksum: publisher.Put("disk", "built in"),
		})
	}
	node := func() *images.Service {
		deps := s.images.Deps
		deps.Dir, deps.Builtin = t.TempDir(), []catalog.Source{builtin}
		return images.New(deps)
	}
	s.Handle("index.json", nil)
	if got, err := node().Find(t.Context(), "a:1", model.VM); got.Source != "site" || got.User != "joe" {
		t.Errorf("after the source was added, got %+v: %v", got, err)
	}
	s.release("first")
	outdated := node()
	testutil.Value(s.ensure(outdated, ""))(t)
	image := catalog.Image{Name: "a:1", Kind: catalog.VM, URL: "a.raw", Checksum: s.Publisher.Put("a.raw", "first")}
	added := image
	added.Name = "c"
	s.Publish(image, added)
	testutil.Must(t, s.Run(s.images.UpdateImageSources(t.Context())))
	s.Handle("index.json", nil)
	for _, on := range []*images.Service{node(), outdated} {
		ensure := func(name string) (string, error) {
			return on.Ensure(t.Context(), images.Request{Name: name, Kind: model.VM}, t.Logf)
		}
		s.wantContent(testutil.Value(ensure("a:1"))(t), "first")
		s.wantContent(testutil.Value(ensure("b"))(t), "built in")
		_, err := ensure("c")
		wantFailure(t, err, "sauh image source set site --disable")
	}
}
