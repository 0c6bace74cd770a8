package storagetest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

// sampleFiles returns an upload for each content type.
func sampleFiles() []storage.File {
	return []storage.File{
		{Content: storage.ISO, Name: "debian-12.5+x_y.iso"}, {Content: storage.Import, Name: "appliance-2.raw"},
	}
}

// forEachContent runs a test for each content type on an empty storage. It skips a type that the driver rejects, which
// it must do before reading any data.
func forEachContent(
	t *testing.T, on func(t *testing.T) storage.Driver, test func(
		t *testing.T, d storage.Driver, k storage.FileStore, f storage.File,
	),
) {
	needImg(t)
	if _, ok := on(t).(storage.FileStore); !ok {
		t.Skip("the driver does not accept uploads")
	}
	for _, f := range sampleFiles() {
		t.Run(f.Content, func(t *testing.T) {
			d := on(t)
			k := d.(storage.FileStore)
			err := k.CheckFile(t.Context(), f)
			if errors.Is(err, model.ErrInvalid) {
				_, err := k.ReceiveFile(t.Context(), f, iotest.ErrReader(errors.New("it was read")))
				wantErr(t, "ReceiveFile of a file that CheckFile rejects", err, model.ErrInvalid)
				t.Skip(err)
			}
			noError(t, err)
			test(t, d, k, f)
		})
	}
}

func (s Setup) newDriver(t *testing.T) storage.Driver { return newDriver(t, s) }

// contentOf returns content that needs more than one write of 1 MiB, and its checksum.
func contentOf(seed uint64) ([]byte, fetch.Checksum) {
	random := rand.NewChaCha8([32]byte{byte(seed)})
	content := make([]byte, units.MiB+2048)
	_, _ = random.Read(content)
	sum := sha256.Sum256(content)
	return content, fetch.Checksum{Algorithm: "sha256", Value: hex.EncodeToString(sum[:])}
}

func withChecksum(t *testing.T, sum fetch.Checksum, r io.Reader) io.Reader {
	t.Helper()
	r, err := sum.Reader(r)
	noError(t, err)
	return r
}

// wantFile checks that v is the only volume and has the given content.
func wantFile(t *testing.T, d storage.Driver, v storage.Volume, content []byte) {
	t.Helper()
	if v.Size != int64(len(content)) || v.Format != storage.Raw || v.VMID != 0 {
		t.Errorf("got %+v", v)
	}
	vols, err := d.List(t.Context())
	noError(t, err)
	if diff := cmp.Diff([]storage.Volume{v}, vols); diff != "" {
		t.Errorf("List (-received +listed):\n%s", diff)
	}
	want, file := filepath.Join(t.TempDir(), "want"), ""
	noError(t, os.WriteFile(want, content, 0o600))
	if v.Content == storage.Import {
		file, err = d.(storage.FileStore).FileToImport(t.Context(), v.ID)
	} else {
		file = attach(t, d, v.ID).Path
	}
	noError(t, err)
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "compare", "-f", "raw", "-F", "raw", want,
		file).CombinedOutput(); err != nil {
		t.Errorf("the content differs: %s", out)
	}
}

func uploads(t *testing.T, s Setup) {
	forEachContent(t, s.newDriver, func(t *testing.T, d storage.Driver, k storage.FileStore, f storage.File) {
		content, sum := contentOf(1)
		f.Size = int64(len(content))
		v, err := k.ReceiveFile(t.Context(), f, withChecksum(t, sum, bytes.NewReader(content)))
		noError(t, err)
		wantFile(t, d, v, content)
		wantErr(t, "CheckFile of an existing name", k.CheckFile(t.Context(), f), storage.ErrExists)
		_, err = k.ReceiveFile(t.Context(), f, strings.NewReader("another"))
		wantErr(t, "a second file of that name", err, storage.ErrExists)
		wantFile(t, d, v, content)

		f.Replace = true
		noError(t, k.CheckFile(t.Context(), f))
		newer, newerSum := contentOf(7)
		if _, err = k.ReceiveFile(t.Context(), f, withChecksum(t, sum, bytes.NewReader(newer))); err == nil {
			t.Error("a replacement with a wrong checksum was accepted")
		}
		wantFile(t, d, v, content)
		v, err = k.ReceiveFile(t.Context(), f, withChecksum(t, newerSum, bytes.NewReader(newer)))
		noError(t, err)
		wantFile(t, d, v, newer)

		noError(t, d.Delete(t.Context(), v.ID))
		if ids := list(t, d); len(ids) != 0 {
			t.Errorf("after Delete the storage holds %v", ids)
		}
	})
}

// server serves the content, and a truncated version at /half.
func server(t *testing.T, content []byte) (url string) {
	t.Helper()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(len(content)))
		if r.URL.Path == "/half" {
			_, _ = w.Write(content[:len(content)/2])
			return
		}
		_, _ = w.Write(content)
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

func download(t *testing.T, url string, sum fetch.Checksum) io.Reader {
	t.Helper()
	body, _, err := fetch.Open(t.Context(), fetch.Source{URL: url})
	noError(t, err)
	t.Cleanup(func() { body.Close() })
	return withChecksum(t, sum, body)
}

func downloads(t *testing.T, s Setup) {
	forEachContent(t, s.newDriver, func(t *testing.T, d storage.Driver, k storage.FileStore, f storage.File) {
		content, sum := contentOf(2)
		v, err := k.ReceiveFile(t.Context(), f, download(t, server(t, content)+"/whole", sum))
		noError(t, err)
		wantFile(t, d, v, content)
	})
}

// damagedTransfers checks that an incomplete or corrupt transfer uses neither a name nor space, and that a retry
// succeeds.
func damagedTransfers(t *testing.T, s Setup) {
	place := s.Small
	if place == nil {
		place = s.newDriver
	}
	forEachContent(t, place, func(t *testing.T, d storage.Driver, k storage.FileStore, f storage.File) {
		content, sum := contentOf(3)
		_, other := contentOf(4)
		url := server(t, content)
		v, err := k.ReceiveFile(t.Context(), f, bytes.NewReader(content)) // creates the directories
		noError(t, err, d.Delete(t.Context(), v.ID))
		before, err := d.Capacity(t.Context())
		noError(t, err)
		gone := errors.New("the client is gone")
		cases := map[string]struct {
			r    io.Reader
			want error
		}{
			"an upload with a wrong checksum": {withChecksum(t, other, bytes.NewReader(content)), model.ErrInvalid},
			"an interrupted upload": {
				withChecksum(t, sum, io.MultiReader(bytes.NewReader(content[:units.MiB]), iotest.ErrReader(gone))),
				gone,
			},
			"a download with a wrong checksum": {download(t, url+"/whole", other), model.ErrInvalid},
			"an interrupted download":          {download(t, url+"/half", sum), model.ErrUnavailable},
		}
		if s.Small != nil {
			cases["more than the free space allows"] = struct {
				r    io.Reader
				want error
			}{io.LimitReader(rand.NewChaCha8([32]byte{}), 32*units.MiB), storage.ErrNoSpace}
		}
		for what, tc := range cases {
			_, err := k.ReceiveFile(t.Context(), f, tc.r)
			wantErr(t, what, err, tc.want)
			after, err := d.Capacity(t.Context())
			noError(t, err)
			if ids := list(t, d); len(ids) != 0 || s.Small != nil && after != before {
				t.Errorf("%s left %v, and of %+v there is %+v", what, ids, before, after)
			}
		}
		v, err = k.ReceiveFile(t.Context(), f, withChecksum(t, sum, bytes.NewReader(content)))
		noError(t, err)
		wantFile(t, d, v, content)
	})
}

func unusualFileNames(t *testing.T, s Setup) {
	forEachContent(t, s.newDriver, func(t *testing.T, d storage.Driver, k storage.FileStore, f storage.File) {
		ext := filepath.Ext(f.Name)
		for _, name := range []string{
			"", ext, "..", ".", "../x" + ext, "a/b" + ext, "/etc/x" + ext, `a\b` + ext, `C:\x` + ext, ".x" + ext,
			"-x" + ext, "a b" + ext, "a\tb" + ext,
			"a\nb" + ext, "a\x00b" + ext, "a\xffb" + ext, "über" + ext, "a,b" + ext, "a:b" + ext, "a=b" + ext,
			"a%2fb" + ext, "a'b" + ext, `a"b` + ext, "$(a)" + ext, "a" + ext + "/",
			"a" + ext + " ", "a" + ext + ".exe", "a", strings.Repeat("a", 251-len(ext)) + ext,
		} {
			bad := storage.File{Content: f.Content, Name: name}
			wantErr(t, "CheckFile "+strconv.Quote(name), k.CheckFile(t.Context(), bad), model.ErrInvalid)
			_, err := k.ReceiveFile(t.Context(), bad, strings.NewReader("content"))
			wantErr(t, "ReceiveFile "+strconv.Quote(name), err, model.ErrInvalid)
		}
		if ids := list(t, d); len(ids) != 0 {
			t.Errorf("left behind: %v", ids)
		}
		for _, name := range []string{
			"a" + ext, "0.9" + ext, "A_b-c+d..e" + ext, strings.Repeat("a", 250-len(ext)) + ext,
		} {
			content, sum := contentOf(5)
			v, err := k.ReceiveFile(t.Context(), storage.File{Content: f.Content, Name: name},
				withChecksum(t, sum, bytes.NewReader(content)))
			noError(t, err)
			wantFile(t, d, v, content)
			noError(t, d.Delete(t.Context(), v.ID))
		}
	})
}

// concurrentUploads checks that exactly one of many uploads with the same name, from two nodes, succeeds.
func concurrentUploads(t *testing.T, s Setup) {
	one, two := s.New(t)
	if two == nil {
		two = one
	}
	forEachContent(t, func(*testing.T) storage.Driver { return one }, func(
		t *testing.T, d storage.Driver, _ storage.FileStore, f storage.File,
	) {
		var all sync.WaitGroup
		won := make(chan storage.Volume, 6)
		content, _ := contentOf(6)
		for n := range cap(won) {
			all.Go(func() {
				v, err := []storage.Driver{one, two}[n%2].(storage.FileStore).ReceiveFile(t.Context(), f,
					bytes.NewReader(content))
				if err == nil {
					won <- v
				} else {
					wantErr(t, "ReceiveFile", err, storage.ErrExists)
				}
			})
		}
		all.Wait()
		if len(won) != 1 {
			t.Fatalf("%d files of one name were kept, want 1", len(won))
		}
		v := <-won
		wantFile(t, d, v, content)
		noError(t, d.Delete(context.WithoutCancel(t.Context()), v.ID))
	})
}

// KeepsOtherFiles checks that deleting an ISO image keeps another one that is named like its snapshot. Both names are
// valid.
func KeepsOtherFiles(t *testing.T, d storage.Driver) {
	t.Helper()
	var ids []string
	for _, name := range []string{"debian.iso", "snap_old_debian.iso"} {
		v, err := d.(storage.FileStore).ReceiveFile(t.Context(),
			storage.File{Content: storage.ISO, Name: name, Size: 4}, strings.NewReader("data"))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, v.ID)
	}
	if err := d.Delete(t.Context(), ids[0]); err != nil {
		t.Fatal(err)
	}
	if left, err := d.List(t.Context()); err != nil || len(left) != 1 || left[0].ID != ids[1] {
		t.Errorf("left: %+v, %v, want %s", left, err, ids[1])
	}
}
