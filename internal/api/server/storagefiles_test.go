package server_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
)

// form is a body of parts, each "name=value" or "name@filename=content".
func form(parts ...string) string {
	var b strings.Builder
	for _, p := range parts {
		name, value, _ := strings.Cut(p, "=")
		name, file, isFile := strings.Cut(name, "@")
		b.WriteString("--border\r\nContent-Disposition: form-data; name=\"" + name + `"`)
		if isFile {
			b.WriteString(`; filename="` + file + "\"\r\nContent-Type: application/octet-stream")
		}
		b.WriteString("\r\n\r\n" + value + "\r\n")
	}
	return b.String() + "--border--\r\n"
}

func TestUploadIsStreamed(t *testing.T) {
	n := demotest.New(t)
	srv := serve(t, n)
	upload := func(query, body string) string {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost,
			srv.URL+api.Prefix+"/nodes/n1/storage/nas/upload"+query, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "multipart/form-data; boundary=border")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		content, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		n.Settle() // once the file is being received, its task reports the errors
		tasks := raw(t, srv, "GET "+api.Prefix+"/nodes/n1/tasks HTTP/1.0\r\n\r\n")
		return resp.Status + " " + string(content) + tasks
	}
	large := strings.Repeat("x", 3<<20) // more than any other body may have
	for _, c := range []struct{ name, query, body, want string }{
		{
			"as sent by Proxmox VE's clients", "",
			form("content=iso", "checksum-algorithm=sha256", fmt.Sprintf("checksum=%x", sha256.Sum256([]byte(large))),
				"filename@a.iso="+large), "200 OK {\"data\":\"UPID:n1:",
		},
		{
			"all parameters in the URL", "?content=import&filename=b.raw", form("filename@b.raw=xyz"),
			"200 OK {\"data\":\"UPID:n1:",
		},
		{"two names", "?content=iso&filename=c.iso", form("filename@b.iso=x"), "conflicting values"},
		{"no content", "", form("filename@c.iso=x"), `"content":"property is missing`},
		{"a wrong content type", "", form("content=backup", "filename@a.iso="+large), `"content":"value 'backup'`},
		{
			"an unknown field", "", form("content=iso", "colour=red", "filename@c.iso=x"),
			`"colour":"property is not defined`,
		},
		{"half a checksum", "", form("content=iso", "checksum=ab", "filename@c.iso=x"), "requires this property"},
		{
			"a name with non-ASCII letters", "?overwrite=1", form("content=iso", "filename@é.iso=x"),
			"may be an unrelated file",
		},
		{"no file", "", form("content=iso"), "no file was sent"},
		{"a field after the file", "", form("content=iso", "filename@c.iso=x", "checksum=ab"), "send the file last"},
		{
			"a truncated file", "",
			strings.TrimSuffix(form("content=iso", "filename@c.iso="+large), "\r\n--border--\r\n"),
			"the upload was interrupted",
		},
		{"not a form", "", "hello", "no file was sent"},
	} {
		if got := upload(c.query, c.body); !strings.Contains(got, c.want) {
			t.Errorf("%s: %.1000s", c.name, got)
		}
	}
	for name, want := range map[string]string{
		"template/iso/a.iso": large, "import/b.raw": "xyz", "template/iso/c.iso": "",
	} {
		if got, err := os.ReadFile(filepath.Join(n.Dir, "nas", name)); string(got) != want {
			t.Errorf("%s has %d bytes: %v", name, len(got), err)
		}
	}
}

// failOnRead fails the test if the file is read.
type failOnRead struct{ t *testing.T }

func (u failOnRead) Read([]byte) (int, error) {
	u.t.Error("the file was sent although it was refused")
	return 0, io.EOF
}

func TestExpectContinueSkipsRefusedUpload(t *testing.T) {
	srv := serve(t, demotest.New(t))
	body := io.MultiReader(bytes.NewReader(nil), failOnRead{t})
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost,
		srv.URL+api.Prefix+"/nodes/n1/storage/tank/upload?content=iso&filename=a.iso", body)
	if err != nil {
		t.Fatal(err)
	}
	req.ContentLength = 1 << 40
	req.Header.Set("Content-Type", "multipart/form-data; boundary=border")
	req.Header.Set("Expect", "100-continue")
	transport := &http.Transport{ExpectContinueTimeout: time.Minute}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if content, err := io.ReadAll(resp.Body); resp.StatusCode == http.StatusOK ||
		!bytes.Contains(content, []byte("tank")) {
		t.Errorf("%s: %s, %v", resp.Status, content, err)
	}
}
