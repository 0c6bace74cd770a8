package dump_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
)

func sample() dump.Dump {
	return dump.Dump{
		Cluster: "lab", UUID: "u", Node: "n1", Release: "1.0", Time: 1700000000, Revision: 9,
		KVs: []store.KV{
			{Key: "config/empty", Value: []byte{}, CreateRevision: 2, ModRevision: 2},
			{Key: "config/text", Value: []byte("name: <web>\n\u2028"), CreateRevision: 3, ModRevision: 9},
			{Key: "config/\xff", Value: []byte{0, 0xfe, '\n'}, CreateRevision: 4, ModRevision: 5},
		},
	}
}

func encoded(t *testing.T) []byte {
	t.Helper()
	var buf bytes.Buffer
	if err := dump.Write(&buf, sample()); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

// edited replaces text in the uncompressed dump, so that only the dump's own checksum can detect it.
func edited(t *testing.T, from, to string) io.Reader {
	t.Helper()
	zr, err := gzip.NewReader(bytes.NewReader(encoded(t)))
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(zr)
	if err != nil {
		t.Fatal(err)
	}
	var buf bytes.Buffer
	zw := gzip.NewWriter(&buf)
	if _, err := io.WriteString(zw, strings.Replace(string(text), from, to, 1)); err != nil || zw.Close() != nil {
		t.Fatal(err)
	}
	return &buf
}

func TestASavedDumpLoadsUnchangedAndIsPrivate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "dump")
	d := sample()
	d.KVs[0], d.KVs[2] = d.KVs[2], d.KVs[0]
	if err := dump.Save(path, d); err != nil {
		t.Fatal(err)
	}
	got, err := dump.Load(path)
	if diff := cmp.Diff(sample(), got); err != nil || diff != "" {
		t.Errorf("Load: %v\n%s", err, diff)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("Stat = %v, %v; want mode 0600", info, err)
	}
	if h, err := dump.ReadHeader(bytes.NewReader(encoded(t))); err != nil || h != sample().Header {
		t.Errorf("ReadHeader = %v, %v", h, err)
	}
}

func TestEveryTruncationIsDetected(t *testing.T) {
	data := encoded(t)
	for n := range len(data) {
		if _, err := dump.Read(bytes.NewReader(data[:n])); !errors.Is(err, dump.ErrDamaged) {
			t.Errorf("%d of %d bytes: %v", n, len(data), err)
		}
	}
}

func TestDecompressedDumpIsReadUnlessReencoded(t *testing.T) {
	zr, err := gzip.NewReader(bytes.NewReader(encoded(t)))
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(zr)
	if err != nil {
		t.Fatal(err)
	}
	text := string(data)
	got, err := dump.Read(strings.NewReader(text))
	if diff := cmp.Diff(sample(), got); err != nil || diff != "" {
		t.Errorf("Read: %v\n%s", err, diff)
	}
	for file, want := range map[string]string{
		"":                                     "empty or truncated",
		text[:len(text)/2]:                     "empty or truncated",
		"\ufeff" + text:                        "another format",
		strings.Repeat("memory: 64\n", 9):      "another format",
		strings.ReplaceAll(text, "\n", "\r\n"): "checksum",
	} {
		if _, err := dump.Read(strings.NewReader(file)); !errors.Is(err, dump.ErrDamaged) ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: got %v, want %q", file, err, want)
		}
	}
}

func TestAlteredAndNewerDumpsAreRefused(t *testing.T) {
	for _, c := range []struct {
		from, to string
		want     error
	}{
		{"web", "www", dump.ErrDamaged},
		{`"keys":3`, `"keys":2`, dump.ErrDamaged},
		{"sauh-dump", "other", dump.ErrDamaged},
		{`"version":1`, `"version":2`, dump.ErrNewer},
	} {
		if _, err := dump.Read(edited(t, c.from, c.to)); !errors.Is(err, c.want) {
			t.Errorf("%s replaced by %s: got %v, want %v", c.from, c.to, err, c.want)
		}
	}
}
