package server_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/testutil"
)

// Many clients send the whole body before they read the response, and fail if the server closes the connection first.
func TestAnOversizedBodyIsRefusedReadablyOverTLS(t *testing.T) {
	srv := httptest.NewTLSServer(serve(t, demotest.New(t)).Config.Handler)
	defer srv.Close()
	body := "description=" + strings.Repeat("x", 20<<20)
	for _, node := range []string{"n1", "n2"} { // the node itself, and one that the request would be forwarded to
		dialer := tls.Dialer{Config: srv.Client().Transport.(*http.Transport).TLSClientConfig}
		conn := testutil.Value(dialer.DialContext(t.Context(), "tcp", srv.Listener.Addr().String()))(t)
		defer conn.Close()
		const head = "PUT /api2/json/nodes/%s/qemu/100/config HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
		testutil.Value(fmt.Fprintf(conn, head+"%s", node, len(body), body))(t)
		status := testutil.Value(bufio.NewReader(conn).ReadString('\n'))(t)
		if want := "HTTP/1.1 501 for data too large: the request body is limited to 512 KiB\r\n"; status != want {
			t.Errorf("%s: got %q, want %q", node, status, want)
		}
	}
}
