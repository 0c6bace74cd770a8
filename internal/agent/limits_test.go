package agent_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// numbered repeats format with the numbers from 100 on.
func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, 100+i)
	}
	return b.String()
}

func TestOverLimitInputGetsShortErrorNamingTheLimit(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "cores: 1\n")
	const config, longName = "PUT /nodes/n1/qemu/100/config", "only be 128 characters"
	huge := strings.Repeat("x", 50<<10)
	for _, c := range []struct{ request, body, want string }{
		{config, "description=" + huge, "only be 8192 characters"},
		{config, "tags=" + numbered("t%d,", 257), "limit of 256"},
		{config, "cores=" + huge, "type check ('integer') failed"},
		{config, huge + "=1", "not defined in schema"},
		{config, numbered("p%d=1&", 9000), "not defined in schema"},
		{config, numbered("p%d=1&", 10_001), "limited to 10000 parameters"},
		{config, "{" + numbered(`"p%d":1,`, 10_000) + `"a":1}`, "limited to 10000 parameters"},
		{"POST /access/users/root@pam/token/" + huge, "", longName},
		{"POST /access/groups", "groupid=" + huge, longName},
		{"POST /access/roles", "roleid=" + huge, longName},
		{"POST /pools", "poolid=" + huge, longName},
		{"POST /storage", "type=dir&path=" + t.TempDir() + "&storage=" + huge, longName},
		{"POST /cluster/ha/rules", "type=node-affinity&nodes=n1&resources=vm:100&rule=" + huge, longName},
		{"GET /" + huge, "", "not implemented"},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		r := httptest.NewRequestWithContext(rest.WithLocal(t.Context()), method, api.Prefix+path,
			strings.NewReader(c.body))
		if strings.HasPrefix(c.body, "{") {
			r.Header.Set("Content-Type", "application/json")
		}
		w := httptest.NewRecorder()
		n.Member.Handler.ServeHTTP(w, r)
		if got := w.Body.String(); w.Code < 400 || len(got) > 8<<10 || !strings.Contains(got, c.want) {
			t.Errorf("%.40s %.20s: status %d, %d bytes: %.300s", c.request, c.body, w.Code, len(got), got)
		}
	}
	_, err := rootClient(n).GuestStatus(t.Context(), huge+huge, 100)
	testutil.WantError(t, err, model.ErrInvalid, api.HeadTooLarge())
}

func TestOversizedRequestsAreRefusedReadablyOverHTTPS(t *testing.T) {
	address, secure := serveTLS(agenttest.NewNode(t))
	secure.NextProtos = []string{"h2", "http/1.1"}
	login := func(size int) string {
		return fmt.Sprintf("POST /api2/json/access/ticket HTTP/1.1\r\nContent-Length: %d\r\n", size)
	}
	long := strings.Repeat("x", 100<<10)
	for _, c := range []struct {
		head string
		body int
		want string
	}{
		{"GET /api2/json/" + long + " HTTP/1.1\r\n", 0, "414 the URL and headers of a request are limited to 64 KiB"},
		{
			"GET /api2/json/version HTTP/1.1\r\nX: " + long + "\r\n", 0,
			"431 the URL and headers of a request are limited",
		},
		{login(100 << 10), 100 << 10, "the limit before login is 16 KiB"},
		{login(20 << 20), 20 << 20, "501 for data too large: the request body is limited to 512 KiB"},
		{login(1<<40) + "Expect: 100-continue\r\n", 0, "501 for data too large"},
	} {
		conn := testutil.Value(tls.Dial("tcp", address, secure))(t)
		defer conn.Close()
		if p := conn.ConnectionState().NegotiatedProtocol; p == "h2" {
			t.Fatal("the server offers HTTP/2, in which an error has no status text")
		}
		testutil.Value(io.WriteString(conn, c.head+"Host: n1\r\n\r\n"+strings.Repeat("x", c.body)))(t)
		resp := testutil.Value(http.ReadResponse(bufio.NewReader(conn), nil))(t)
		if resp.Body.Close(); !strings.Contains(resp.Status, c.want) {
			t.Errorf("%.60q: got %.200s", c.head, resp.Status)
		}
	}
}

func TestAnImportBeyondALimitIsRefused(t *testing.T) {
	n := agenttest.NewNode(t)
	check := testutil.Value(n.Member.Importer.CheckImport(t.Context(), 100, []byte(numbered("k%d: 1\n", 1001))))(t)
	if len(check.Problems) != 1 || !strings.Contains(check.Problems[0], "limit of 1000") {
		t.Errorf("got %.300q", check.Problems)
	}
}
