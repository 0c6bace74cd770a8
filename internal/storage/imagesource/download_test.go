package imagesource

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/testutil"
)

func TestSlowChecksumDownloadLogsNotice(t *testing.T) {
	explained := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-explained:
			fmt.Fprintln(w, strings.Repeat("a", 64))
		case <-r.Context().Done():
		}
	}))
	defer server.Close()
	c := Client{slowAfter: time.Millisecond, Log: func(format string, _ ...any) {
		if strings.HasPrefix(format, "NOTE: ") {
			close(explained)
		}
	}}
	image := catalog.Image{Name: "debian:13", URL: server.URL + "/a.qcow2", ChecksumURL: server.URL + "/sum"}
	testutil.Value(c.Resolve(testutil.Context(t, time.Minute), image))(t)
}
