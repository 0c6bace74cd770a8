package fetch_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/storage/fetch"
)

func TestErrorsAndLogsOmitURLSecrets(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/short.iso" && r.URL.RawQuery == "sig=secret" {
			w.Header().Set("Content-Length", "9")
			return // aborts the response
		}
		http.Error(w, "", http.StatusForbidden)
	}))
	t.Cleanup(srv.Close)
	at := strings.TrimPrefix(srv.URL, "http://")
	for address, want := range map[string]string{
		"http://joe:secret@" + at + "/a%2Fb.iso?sig=secret#secret": "cannot download http://" + at +
			"/a%2Fb.iso: the server returned 403",
		"http://joe:secret@" + at + "/short.iso?sig=secret": "download of http://" + at +
			"/short.iso was interrupted",
		"http://joe:secret@127.0.0.1:1/x.iso?sig=secret": "cannot download http://127.0.0.1:1/x.iso: dial",
		"ftp://joe:secret@" + at + "/x.iso?sig=secret": `"ftp://` + at +
			`/x.iso" is not a valid download URL`,
		"http://joe:secret/@" + at + "/x.iso": "is not a valid download URL",
	} {
		file, _, err := fetch.Open(t.Context(), fetch.Source{URL: address})
		if err == nil {
			_, err = io.ReadAll(file)
			file.Close()
		}
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want %s", address, err, want)
		}
	}
}
