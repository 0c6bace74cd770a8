package storage

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/storage"
)

// recordingStorage records the file that is uploaded to it.
type recordingStorage struct {
	api.StorageFiles
	file storage.File
	got  []byte
	err  error
}

func (k *recordingStorage) CheckFile(context.Context, string, storage.File) error { return nil }

func (k *recordingStorage) Upload(
	_ context.Context, _ string, f storage.File, _ api.Checksum, r io.Reader,
) (string, error) {
	k.file = f
	k.got, k.err = io.ReadAll(r)
	return "UPID:", nil
}

func FuzzUploads(f *testing.F) {
	const good = "--b\r\nContent-Disposition: form-data; name=\"content\"\r\n\r\niso\r\n--b\r\nContent-Disposition: " +
		"form-data; name=\"filename\"; filename=\"a.iso\"\r\n\r\nxyz\r\n--b--\r\n"
	f.Add([]byte(good))
	f.Add([]byte(strings.Replace(good, "a.iso", "../../etc/a.iso", 1)))
	f.Add([]byte(strings.Replace(good, "filename=\"a.iso\"", "filename*=UTF-8''..%2Fa.iso", 1)))
	f.Add([]byte(strings.Replace(good, "\r\n--b--", "", 1)))
	f.Add([]byte(good[:70] + good))
	f.Fuzz(func(t *testing.T, body []byte) {
		k := &recordingStorage{}
		h := NewFiles(k)
		r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(string(body)))
		r.Header.Set("Content-Type", "multipart/form-data; boundary=b")
		users, _ := access.Parse(nil)
		_, err := h.receive(r, &rest.Call{
			Caller: users.Privileges("joe@pve"), Args: rest.Args{"node": "n1", "storage": "nas"},
		})
		if err == nil && (k.file.Content != storage.ISO && k.file.Content != storage.Import || k.file.Name == "" ||
			len(k.file.Name) > 4*255) {
			t.Errorf("%q is parsed as %+v", body, k.file)
		}
		if k.err == nil && len(k.got) > len(body) {
			t.Errorf("%d bytes of %d", len(k.got), len(body))
		}
		if err != nil {
			phrase := rest.AsError(err).Phrase()
			if strings.ContainsAny(phrase, "\r\n\x00") {
				t.Errorf("%q would appear in the status line", phrase)
			}
		}
	})
}
