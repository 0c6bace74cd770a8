package etcd

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/testutil"
)

// The peer's kernel answers keepalive probes, so only the read timeout can end its streams.
func TestASilentStreamIsClosed(t *testing.T) {
	t.Parallel()
	dir, loopback := t.TempDir(), []string{"127.0.0.1"}
	files := writeCerts(t, testutil.Value(certs.NewCA("test", time.Now()))(t), dir, "n1", loopback)

	var closed atomic.Int32
	peer := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/raft/stream/") {
			http.NotFound(w, r)
			return
		}
		if <-r.Context().Done(); strings.Contains(r.URL.Path, "/message/") {
			closed.Add(1)
		}
	}))
	peer.TLS = testutil.Value(transport.TLSInfo{CertFile: files.Cert, KeyFile: files.Key}.ServerConfig())(t)
	peer.TLS.NextProtos = []string{"http/1.1"}
	peer.TLS.Certificates = append(peer.TLS.Certificates, *testutil.Value(peer.TLS.GetCertificate(nil))(t))
	peer.StartTLS()
	defer peer.Close()

	free := httptest.NewUnstartedServer(nil).Listener
	port := free.Addr().(*net.TCPAddr).Port
	testutil.Must(t, free.Close())
	s := testutil.Value(Start(t.Context(), Config{
		Name: "n1", DataDir: filepath.Join(dir, "etcd"), Addresses: loopback, PeerPort: port, Token: "test", TLS: files,
		Initial: map[string][]string{"n1": PeerURLs(loopback, port), "n2": {peer.URL}},
	}))(t)
	defer s.Close()
	testutil.Eventually(t, "the member closes its first stream and the next", func() bool { return closed.Load() >= 2 })
}
