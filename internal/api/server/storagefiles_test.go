package server_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/core/model"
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

func TestAFileIsUploadedAsItComes(t *testing.T) {
	f := apitest.New()
	srv := serve(t, f)
	upload := func(query, body string) string {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, srv.URL+api.Prefix+"/nodes/n1/storage/nas/upload"+query, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "multipart/form-data; boundary=border")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		answer, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.Status + " " + string(answer)
	}
	large := strings.Repeat("x", 3<<20) // more than any other body may have
	for _, c := range []struct{ name, query, body, want string }{
		{"as Proxmox VE's clients do", "", form("content=iso", "checksum-algorithm=sha256", "checksum=ab", "filename@a.iso="+large), "200 OK {\"data\":\"UPID:n1:"},
		{"with all in the address", "?content=import&filename=b.raw", form("filename@b.raw=xyz"), "200 OK {\"data\":\"UPID:n1:"},
		{"two names", "?content=iso&filename=a.iso", form("filename@b.iso=x"), "conflicting values"},
		{"no content", "", form("filename@a.iso=x"), `"content":"property is missing`},
		{"another content", "", form("content=backup", "filename@a.iso="+large), `"content":"value 'backup'`},
		{"an unknown field", "", form("content=iso", "colour=red", "filename@a.iso=x"), `"colour":"property is not defined`},
		{"half a checksum", "", form("content=iso", "checksum=ab", "filename@a.iso=x"), "requires this property"},
		{"a name that loses letters", "?overwrite=1", form("content=iso", "filename@é.iso=x"), "may be an unrelated file"},
		{"no file", "", form("content=iso"), "no file was sent"},
		{"something after the file", "", form("content=iso", "filename@a.iso=x", "checksum=ab"), "send the file last"},
		{"half a file", "", strings.TrimSuffix(form("content=iso", "filename@a.iso="+large), "\r\n--border--\r\n"), "the upload was interrupted"},
		{"not a form", "", "hello", "no file was sent"},
	} {
		if got := upload(c.query, c.body); !strings.Contains(got, c.want) {
			t.Errorf("%s: %.300s", c.name, got)
		}
	}
	want := []string{
		"Files.Upload nas iso/a.iso of 3145728 bytes, sha256:ab", "Files.CheckFile nas import/b.raw", "Files.Upload nas import/b.raw of 3 bytes, :",
		"Files.CheckFile nas iso/a.iso",
	}
	if diff := cmp.Diff(want, f.Calls()); diff != "" {
		t.Error(diff)
	}
}

// unread fails the test if anybody wants the file.
type unread struct{ t *testing.T }

func (u unread) Read([]byte) (int, error) {
	u.t.Error("the file was sent although it was refused")
	return 0, io.EOF
}

func TestARefusedFileIsNotSentByWhoeverAsksBefore(t *testing.T) {
	f := apitest.New()
	f.Fail["Files.CheckFile"] = model.Errorf(model.ErrExists, "nas:iso/a.iso exists already")
	srv := serve(t, f)
	body := io.MultiReader(bytes.NewReader(nil), unread{t})
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, srv.URL+api.Prefix+"/nodes/n1/storage/nas/upload?content=iso&filename=a.iso", body)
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
	if resp.Status != "500 nas:iso/a.iso exists already" {
		t.Error(resp.Status)
	}
}
