package webui_test

import (
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/webui"
	"sauh.dev/sauh/internal/testutil"
)

// The build writes the same hash; see stamp in web/vite.config.ts.
func TestTheEmbeddedBuildMatchesItsSources(t *testing.T) {
	web := os.DirFS("../../../web")
	files := []string{"index.html", "package-lock.json", "tsconfig.json", "vite.config.ts"}
	for _, dir := range []string{"public", "src"} {
		testutil.Must(t, fs.WalkDir(web, dir, func(name string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() && !strings.HasSuffix(name, ".test.ts") && entry.Name()[0] != '.' {
				files = append(files, name)
			}
			return err
		}))
	}
	slices.Sort(files)
	hash := sha256.New()
	for _, name := range files {
		data, err := fs.ReadFile(web, name)
		testutil.Must(t, err)
		fmt.Fprintf(hash, "%s\x00%s\x00", name, data)
	}
	stamp, err := os.ReadFile("dist/sources.sha256")
	testutil.Must(t, err)
	if string(stamp) != fmt.Sprintf("%x\n", hash.Sum(nil)) {
		t.Error("internal/api/webui/dist is stale: run `make web` and commit the result")
	}
}

const apiStatus = http.StatusTeapot

func send(method, path string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, nil)
	for header := range slices.Chunk(headers, 2) {
		r.Header.Set(header[0], header[1])
	}
	w := httptest.NewRecorder()
	webui.New(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(apiStatus)
	})).ServeHTTP(w, r)
	return w
}

func TestBrowserRoutesServeTheUIWithoutShadowingTheAPI(t *testing.T) {
	const browser = "text/html,*/*"
	for _, c := range []struct {
		method, path, accept string
		want                 int
	}{
		{"GET", "/", "", http.StatusOK},
		{"HEAD", "/", "", http.StatusOK},
		{"GET", "/guests/100/console", browser, http.StatusOK},
		{"GET", "/icon.svg", "", http.StatusOK},
		{"GET", "/licenses.txt", "", http.StatusOK},
		{"GET", "/guests/100/console", "*/*", apiStatus},
		{"POST", "/", browser, apiStatus},
		{"GET", "/api2/json/version", browser, apiStatus},
		{"GET", "//api2/json/version", browser, apiStatus},
		{"GET", "/metrics", browser, apiStatus},
		{"GET", "/assets/of-an-older-release.js", browser, apiStatus},
		{"GET", "/assets/../../webui.go", browser, apiStatus},
	} {
		w := send(c.method, c.path, "Accept", c.accept)
		if w.Code != c.want || w.Header().Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s %s: status %d with %v, want %d with nosniff", c.method, c.path, w.Code, w.Header(), c.want)
		}
	}
}

func TestThePageRunsOnlyItsOwnScriptFiles(t *testing.T) {
	w := send("GET", "/")
	policy := strings.Split(w.Header().Get("Content-Security-Policy"), "; ")
	for _, want := range []string{
		"default-src 'none'", "script-src 'self'", "connect-src 'self'", "frame-ancestors 'none'",
	} {
		if !slices.Contains(policy, want) {
			t.Errorf("the policy %q lacks %q", policy, want)
		}
	}
	if page := w.Body.String(); strings.Contains(page, "//") ||
		strings.Count(page, "<script") != strings.Count(page, `.js"></script>`) {
		t.Errorf("the page has an inline script or an outside address:\n%s", page)
	}
}

func TestAssetsAreCompressedAndCachedButThePageIsRevalidated(t *testing.T) {
	page := send("GET", "/")
	if got := page.Header().Get("Cache-Control"); got != "no-cache" {
		t.Errorf("the page has Cache-Control %q", got)
	}
	if got := send("GET", "/", "If-None-Match", page.Header().Get("ETag")).Code; got != http.StatusNotModified {
		t.Errorf("an unchanged page has status %d", got)
	}
	assets := regexp.MustCompile(`/assets/[^"]+`).FindAllString(page.Body.String(), -1)
	if len(assets) == 0 {
		t.Fatalf("the page has no assets:\n%s", page.Body)
	}
	for _, asset := range assets {
		w := send("GET", asset, "Accept-Encoding", "gzip, br")
		reader, err := gzip.NewReader(w.Body)
		testutil.Must(t, err)
		unpacked, err := io.ReadAll(reader)
		testutil.Must(t, err)
		if string(unpacked) != send("GET", asset).Body.String() ||
			!strings.Contains(w.Header().Get("Cache-Control"), "immutable") {
			t.Errorf("%s differs when compressed, or is not cached: %v", asset, w.Header())
		}
	}
}
