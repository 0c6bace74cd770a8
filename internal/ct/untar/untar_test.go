package untar_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/ct/untar"
	"sauh.dev/sauh/internal/testutil"
)

var formats = []string{
	"--format=gnu", "--format=posix --sparse-version=0.0", "--format=posix --sparse-version=0.1", "--format=posix",
}

func shell(t testing.TB, dir, script string) []byte {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return out
}

// samples returns an archive of GNU tar in each format.
func samples(t testing.TB) (archives [][]byte) {
	dir := t.TempDir()
	shell(t, dir, `long=$(printf '%0120d' 1); mkdir $long; seq 300 > $long/a; ln $long/a hard; ln -s $long/a link
		touch -d '1960-01-01 00:00:00.25' old; truncate -s 40k hole $long/b; echo end >> $long/b
		for i in 1 3 5 7 9 11; do echo $i | dd of=many bs=4k seek=$i status=none; done; truncate -s 64k many`)
	for _, format := range formats {
		archives = append(archives, shell(t, dir, "tar cf - --sparse --hole-detection=raw -b1 "+format+" ."))
	}
	return archives
}

type file struct {
	tar.Header
	Content []byte
}

type reader interface {
	io.Reader
	Next() (*tar.Header, error)
}

// readAll returns the start of each entry.
func readAll(r reader) (all []file, err error) {
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return all, err
		}
		if h.Typeflag == tar.TypeGNUSparse {
			h.Typeflag = tar.TypeReg
		}
		content, err := io.ReadAll(io.LimitReader(r, 1<<17))
		if err != nil {
			return all, err
		}
		all = append(all, file{*h, content})
	}
}

func TestEntriesMatchArchiveTar(t *testing.T) {
	var own bytes.Buffer
	w := tar.NewWriter(&own)
	testutil.Must(t,
		w.WriteHeader(&tar.Header{Name: "a", Uid: 1 << 30, ModTime: time.Unix(-5, 7), Format: tar.FormatPAX}))
	testutil.Must(t, w.Close())
	for i, archive := range append(samples(t), own.Bytes()) {
		want := testutil.Value(readAll(tar.NewReader(bytes.NewReader(archive))))(t)
		got := testutil.Value(readAll(untar.NewReader(bytes.NewReader(archive))))(t)
		if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(tar.Header{}, "Format")); diff != "" {
			t.Errorf("archive %d (-archive/tar +got):\n%s", i, diff)
		}
	}
}

func TestATruncatedEntryOrADamagedHeaderIsAnError(t *testing.T) {
	for i, archive := range samples(t) {
		for size := 100; size < len(archive); size += 512 {
			_, want := readAll(tar.NewReader(bytes.NewReader(archive[:size])))
			if _, err := readAll(untar.NewReader(bytes.NewReader(archive[:size]))); want != nil && err == nil {
				t.Errorf("archive %d is accepted with %d of %d bytes", i, size, len(archive))
			}
		}
		archive[1]++
		if _, err := readAll(untar.NewReader(bytes.NewReader(archive))); !errors.Is(err, tar.ErrHeader) {
			t.Errorf("archive %d with a wrong checksum: %v", i, err)
		}
	}
}

func TestHolesOfTerabytesAreSkipped(t *testing.T) {
	dir := t.TempDir()
	shell(t, dir, "echo data | dd of=image bs=1 seek=2T status=none; truncate -s 4T image")
	for _, format := range formats {
		r := untar.NewReader(bytes.NewReader(shell(t, dir, "tar cf - --sparse "+format+" image")))
		h := testutil.Value(r.Next())(t)
		start, data := r.SkipHole(), make([]byte, 1<<20)
		n := testutil.Value(r.Read(data))(t)
		if end := r.SkipHole(); h.Size != 4<<40 || start != 2<<40 || end != h.Size || string(data[:5]) != "data\n" {
			t.Errorf("%s: size %d, %d bytes at %d, then data at %d", format, h.Size, n, start, end)
		}
	}
}

func TestASparseMapAboveOneMiBIsRead(t *testing.T) {
	testutil.Slow(t, "archives 90 MiB in each format")
	dir := t.TempDir()
	pair := append(bytes.Repeat([]byte("x"), 512), make([]byte, 512)...)
	want := bytes.Repeat(pair, 90_000)
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "database"), want, 0o600))
	shell(t, dir, "truncate -s +1M database") // GNU tar looks for holes only in a file that has one
	for _, format := range formats {
		archive := shell(t, dir, "tar cf - --sparse --hole-detection=raw "+format+" database")
		if _, err := tar.NewReader(bytes.NewReader(archive)).Next(); err == nil {
			t.Errorf("%s: the map is within the limit of archive/tar", format)
		}
		r := untar.NewReader(bytes.NewReader(archive))
		testutil.Value(r.Next())(t)
		got := make([]byte, len(want))
		if _, err := io.ReadFull(r, got); err != nil || !bytes.Equal(got, want) ||
			r.SkipHole() != int64(len(want))+1<<20 {
			t.Errorf("%s: wrong content, or: %v", format, err)
		}
	}
}

func TestAttributesAboveOneMiBAreRead(t *testing.T) {
	var records, archive bytes.Buffer
	value := strings.Repeat("v", 60_000)
	for i := range 20 {
		fmt.Fprintf(&records, "60028 SCHILY.xattr.user.%02d=%s\n", i, value)
	}
	w := tar.NewWriter(&archive)
	testutil.Must(t, w.WriteHeader(&tar.Header{Name: "u", Typeflag: tar.TypeReg, Size: int64(records.Len())}))
	testutil.Value(w.Write(records.Bytes()))(t)
	testutil.Must(t, w.WriteHeader(&tar.Header{Name: "file"}))
	testutil.Must(t, w.Close())
	// archive/tar does not write such a header. The change of the name keeps the checksum.
	archive.Bytes()[156], archive.Bytes()[0] = tar.TypeXHeader, 'u'-(tar.TypeXHeader-tar.TypeReg)
	h := testutil.Value(untar.NewReader(&archive).Next())(t)
	if h.Name != "file" || len(h.PAXRecords) != 20 || h.PAXRecords["SCHILY.xattr.user.19"] != value {
		t.Errorf("%s has %d records", h.Name, len(h.PAXRecords))
	}
}

func FuzzContentHasTheSizeOfItsHeader(f *testing.F) {
	for _, archive := range samples(f) {
		f.Add(archive)
	}
	f.Fuzz(func(t *testing.T, archive []byte) {
		all, _ := readAll(untar.NewReader(bytes.NewReader(archive)))
		for _, e := range all {
			if e.Typeflag == tar.TypeReg && int64(len(e.Content)) != min(e.Size, 1<<17) {
				t.Errorf("%q has %d of %d bytes", e.Name, len(e.Content), e.Size)
			}
		}
	})
}
