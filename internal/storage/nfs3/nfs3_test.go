package nfs3_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage/nfs3"
	"sauh.dev/sauh/internal/storage/nfs3/nfs3test"
)

func TestMain(m *testing.M) {
	// Fuzzing needs no server, and each worker would mount a new file system over the files it shares with its parent.
	if flag.Parse(); flag.Lookup("test.fuzz").Value.String() != "" {
		os.Exit(m.Run())
	}
	os.Exit(nfs3test.Main(m))
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func dial(t *testing.T) (*nfs3.FS, string) {
	t.Helper()
	export := nfs3test.Export(t)
	f, err := nfs3.Dial(t.Context(), nfs3test.Server, export)
	must(t, err)
	t.Cleanup(f.Close)
	return f, export
}

func wantErr(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

func TestFilesAreCreatedWrittenAndReadBack(t *testing.T) {
	began := time.Now().Add(-time.Second) // file times come from a coarse clock
	f, export := dial(t)
	ctx := t.Context()
	must(t, f.Mkdir(ctx, "a", 0o755), f.Create(ctx, "a/x", 0o640))
	wantErr(t, "Mkdir again", f.Mkdir(ctx, "a", 0o755), fs.ErrExist)
	wantErr(t, "Create again", f.Create(ctx, "a/x", 0o640), fs.ErrExist)
	wantErr(t, "Create in a missing directory", f.Create(ctx, "b/x", 0o640), fs.ErrNotExist)
	file, err := f.Open(ctx, "a/x")
	must(t, err)
	content := bytes.Repeat([]byte("0123456789abcde"), 200_000) // more than one call, and not a multiple of 4
	content = append(content, 1)
	_, err = file.WriteAt(content, 3)
	must(t, err)
	there, err := os.ReadFile(filepath.Join(export, "a/x"))
	must(t, err)
	if !bytes.Equal(there, append(make([]byte, 3), content...)) {
		t.Error("the server has different content")
	}
	back := make([]byte, len(content))
	_, err = file.ReadAt(back, 3)
	must(t, err)
	if !bytes.Equal(back, content) {
		t.Error("the data read differs from the data written")
	}
	if n, err := file.ReadAt(back, 4); n != len(content)-1 || err == nil {
		t.Errorf("a read past the end returned %d bytes, %v", n, err)
	}
	info, err := f.Stat(ctx, "a/x")
	if err != nil || info.Size != int64(len(content))+3 || info.Mode != 0o640 || info.Used == 0 ||
		info.Modified.Before(began) || info.Modified.After(time.Now()) {
		t.Errorf("Stat: %+v, %v", info, err)
	}
	must(t, f.Truncate(ctx, "a/x", 1<<40), f.Chmod(ctx, "a/x", 0o444))
	if info, err := f.Stat(ctx, "a/x"); err != nil || info.Size != 1<<40 || info.Mode != 0o444 {
		t.Errorf("after Truncate and Chmod: %+v, %v", info, err)
	}
}

func TestExistingNamesAreNotOverwritten(t *testing.T) {
	f, _ := dial(t)
	ctx := t.Context()
	must(t, f.Create(ctx, "x", 0o600), f.Link(ctx, "x", "y"))
	wantErr(t, "Link to an existing name", f.Link(ctx, "x", "y"), fs.ErrExist)
	x, err := f.Stat(ctx, "x")
	must(t, err)
	if y, err := f.Stat(ctx, "y"); err != nil || x.ID != y.ID {
		t.Errorf("two names of a file: %+v, %+v, %v", x, y, err)
	}
	must(t, f.Rename(ctx, "x", "z"), f.Remove(ctx, "y"))
	wantErr(t, "Remove again", f.Remove(ctx, "y"), fs.ErrNotExist)
	must(t, f.Mkdir(ctx, "d", 0o755), f.Rename(ctx, "z", "d/z"))
	wantErr(t, "Rmdir of a non-empty directory", f.Rmdir(ctx, "d"), syscall.ENOTEMPTY)
	must(t, f.Remove(ctx, "d/z"), f.Rmdir(ctx, "d"))
	files, err := f.ReadDir(ctx, "/")
	if err != nil || len(files) != 0 {
		t.Errorf("left: %v, %v", files, err)
	}
}

func TestLargeDirectoryIsListedCompletely(t *testing.T) {
	f, export := dial(t)
	want := map[string]bool{}
	for i := range 1500 {
		name := fmt.Sprintf("a file with a name of some length, number %d", i)
		must(t, os.WriteFile(filepath.Join(export, name), make([]byte, i), 0o600))
		want[name] = true
	}
	files, err := f.ReadDir(t.Context(), "")
	must(t, err)
	for _, i := range files {
		if !want[i.Name] || !i.Mode.IsRegular() {
			t.Fatalf("%+v is duplicated or unexpected", i)
		}
		delete(want, i.Name)
	}
	if len(want) > 0 {
		t.Errorf("%d files are missing", len(want))
	}
}

func TestPathsCannotEscapeExport(t *testing.T) {
	f, export := dial(t)
	must(t, os.Symlink("/etc", filepath.Join(export, "link")),
		os.Symlink("/etc/passwd", filepath.Join(export, "passwd")))
	for _, name := range []string{"link/passwd", "passwd", "../x", "a/../../x"} {
		if _, err := f.Open(t.Context(), name); err == nil {
			t.Errorf("%s was opened", name)
		}
	}
}

func TestMountErrorsNameTheCause(t *testing.T) {
	nfs3test.Need(t)
	_, err := nfs3.Dial(t.Context(), nfs3test.Server, "/nowhere")
	wantErr(t, "a missing export", err, fs.ErrPermission) // Linux's server returns fs.ErrNotExist
}

func TestCallToUnresponsiveServerEndsWithContext(t *testing.T) {
	f, export := dial(t)
	nfs3test.Stop(t)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err := f.Stat(ctx, "x")
	wantErr(t, "Stat", err, context.DeadlineExceeded)
	_, err = nfs3.Dial(ctx, nfs3test.Server, export)
	wantErr(t, "Dial", err, context.DeadlineExceeded)
}
