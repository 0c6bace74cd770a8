package banner_test

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/node/banner"
	"sauh.dev/sauh/internal/testutil"
)

func cert(der string) *x509.Certificate { return &x509.Certificate{Raw: []byte(der)} }

func TestTheBannerOfAMemberHasBothFingerprints(t *testing.T) {
	b := banner.Banner{
		Node: "n1", Cluster: "demo", URL: "https://192.0.2.1:8006/", Cert: cert("abc"), BrowserCert: cert(""),
	}
	want := `Sauh node: n1
Cluster:   demo
Web UI:    https://192.0.2.1:8006/

Open the web UI in a browser, and log in as root.

Certificate fingerprint (SHA-256):
  BA:78:16:BF:8F:01:CF:EA:41:41:40:DE:5D:AE:22:23
  B0:03:61:A3:96:17:7A:9C:B4:10:FF:61:F2:00:15:AD
Chrome, Edge and Safari show this one instead:
  E3:B0:C4:42:98:FC:1C:14:9A:FB:F4:C8:99:6F:B9:24
  27:AE:41:E4:64:9B:93:4C:A4:95:99:1B:78:52:B8:55

`
	if diff := cmp.Diff(want, b.String()); diff != "" {
		t.Error(diff)
	}
	if b.BrowserCert = cert("abc"); strings.Contains(b.String(), "Safari") {
		t.Errorf("one certificate is shown twice:\n%s", b)
	}
}

func TestTheLongestBannerFits80Columns(t *testing.T) {
	for _, unavailable := range []bool{false, true} {
		b := banner.Banner{
			Node: strings.Repeat("n", 63), URL: "https://[" + strings.Repeat("ffff:", 7) + "ffff]:8006/",
			Unavailable: unavailable, Cert: cert("a"), BrowserCert: cert("b"),
		}
		for line := range strings.Lines(b.String()) {
			if len(line) > 80 {
				t.Errorf("too long: %q", line)
			}
		}
	}
}

func TestAgettyIsReloadedOnlyForAChange(t *testing.T) {
	dir := t.TempDir()
	file, reload := filepath.Join(dir, "issue"), filepath.Join(dir, "agetty.reload")
	b := banner.Banner{Node: "n1", Cert: cert("a")}
	testutil.Must(t, b.Write(file, reload))
	if _, err := os.Stat(reload); err == nil {
		t.Fatal("the reload file was created")
	}
	testutil.Must(t, os.WriteFile(reload, nil, 0o600))
	old := time.Unix(1000, 0)
	testutil.Must(t, os.Chtimes(reload, old, old))
	for _, cluster := range []string{"", "demo"} {
		b.Cluster = cluster
		testutil.Must(t, b.Write(file, reload))
		if touched := testutil.Value(os.Stat(reload))(t).ModTime().After(old); touched != (cluster != "") {
			t.Errorf("cluster %q: agetty was reloaded: %t", cluster, touched)
		}
	}
}
