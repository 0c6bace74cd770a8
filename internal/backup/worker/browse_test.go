package worker_test

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/klauspost/compress/zstd"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const (
	archiveName = "backup/vzdump-lxc-200-2026_01_02-03_04_05.tar.zst"
	// hostileName would be several commands, or another argument, if it reached guestfish without quoting.
	hostileName = "a\"b' c\\\n!touch x\n<b>\xff\x1b |~"
)

type member struct {
	kind          byte
	name, content string // the content of a link is its target
}

// writeArchive creates or replaces archiveName.
func writeArchive(t *testing.T, dir string, members ...member) {
	t.Helper()
	var plain bytes.Buffer
	w := tar.NewWriter(&plain)
	for _, m := range append([]member{{tar.TypeReg, "./etc/vzdump/pct.conf", "arch: amd64\n"}}, members...) {
		h := &tar.Header{Typeflag: m.kind, Name: m.name, Mode: 0o640, Uid: 33, ModTime: time.Unix(1e9, 0)}
		if m.kind == tar.TypeReg {
			h.Size, h.PAXRecords = int64(len(m.content)), map[string]string{"SCHILY.xattr.user.a": "b"}
		} else {
			h.Linkname, m.content = m.content, ""
		}
		testutil.Must(t, w.WriteHeader(h))
		testutil.Value(io.WriteString(w, m.content))(t)
	}
	testutil.Must(t, w.Close())
	packed := testutil.Value(zstd.NewWriter(nil))(t).EncodeAll(plain.Bytes(), nil)
	testutil.Must(t, os.WriteFile(filepath.Join(dir, filepath.Base(archiveName)), packed, 0o600))
}

func browse(t *testing.T, at backup.Location, name string, o backup.BrowseOptions) backup.Browser {
	t.Helper()
	p := worker.Process{Command: []string{"/proc/self/exe", serveArgument}}
	b := testutil.Value(p.Browse(t.Context(), at, name, o))(t)
	t.Cleanup(func() { b.Close() })
	return b
}

func download(t *testing.T, b backup.Browser, name string, format backup.Packing) []byte {
	t.Helper()
	var out bytes.Buffer
	testutil.Must(t, b.Download(t.Context(), name, format, &out))
	return out.Bytes()
}

// listEntries describes each entry of a directory as "NAME TYPE SIZE".
func listEntries(t *testing.T, b backup.Browser, dir string) (all []string) {
	t.Helper()
	for _, e := range testutil.Value(b.List(t.Context(), dir))(t) {
		all = append(all, fmt.Sprintf("%s %s%s %d", e.Name, e.Type, e.FileSystem, e.Size))
	}
	return all
}

// unzip returns the content of each member. That of a symbolic link is "-> TARGET".
func unzip(t *testing.T, data []byte) map[string]string {
	t.Helper()
	all := map[string]string{}
	for _, f := range testutil.Value(zip.NewReader(bytes.NewReader(data), int64(len(data))))(t).File {
		if all[f.Name] = string(
			testutil.Value(io.ReadAll(testutil.Value(f.Open())(t)))(t),
		); f.Mode()&fs.ModeSymlink != 0 {
			all[f.Name] = "-> " + all[f.Name]
		}
	}
	return all
}

// untar describes each member as "TYPE OWNER ATTRIBUTE CONTENT".
func untar(t *testing.T, data []byte) map[string]string {
	t.Helper()
	plain := testutil.Value(testutil.Value(zstd.NewReader(nil))(t).DecodeAll(data, nil))(t)
	all := map[string]string{}
	for r := tar.NewReader(bytes.NewReader(plain)); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return all
		}
		testutil.Must(t, err)
		all[h.Name] = fmt.Sprintf("%c %d %s %s%s", h.Typeflag, h.Uid, h.PAXRecords["SCHILY.xattr.user.a"], h.Linkname,
			testutil.Value(io.ReadAll(r))(t))
	}
}

func wantEqual(t *testing.T, what string, got, want any) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%.2000s", what, diff)
	}
}

func wantDownloadError(t *testing.T, b backup.Browser, name string, kind error, message string) {
	t.Helper()
	testutil.WantErrorWith(t, b.Download(t.Context(), name, backup.Plain, io.Discard), kind, message)
}

func TestBrowseAndDownloadFilesFromTarArchive(t *testing.T) {
	dir := t.TempDir()
	writeArchive(t, dir,
		member{tar.TypeDir, "./", ""}, member{tar.TypeReg, "./bin/busybox", "program"},
		member{tar.TypeDir, "./srv/", ""},
		member{tar.TypeReg, "./srv/twice", "old"}, member{tar.TypeReg, "./srv/" + hostileName, "hostile"},
		member{tar.TypeLink, "./srv/ls", "./bin/busybox"}, member{tar.TypeLink, "./srv/sh", "./bin/busybox"},
		member{tar.TypeSymlink, "./srv/passwd", "/etc/passwd"}, member{tar.TypeFifo, "./srv/pipe", ""},
		member{tar.TypeReg, `../../srv/..\up`, "inside"}, member{tar.TypeReg, "./srv/twice", "newer"},
		member{tar.TypeReg, "./srv2", "beside"})
	b := browse(t, backup.Location{Dump: dir}, archiveName, backup.BrowseOptions{})

	wantEqual(t, "the root", listEntries(t, b, "/"), []string{"bin d 0", "srv d 0", "srv2 f 6"})
	wantEqual(t, "a file", listEntries(t, b, "/srv2"), []string{". f 6"})
	wantEqual(t, "a directory", listEntries(t, b, "/srv"),
		[]string{`..\up f 6`, hostileName + " f 7", "ls f 7", "passwd l 0", "pipe p 0", "sh f 7", "twice f 5"})
	for name, want := range map[string]string{hostileName: "hostile", "sh": "program", "twice": "newer"} {
		wantEqual(t, name, string(download(t, b, "/srv/"+name, backup.Plain)), want)
	}
	wantEqual(t, "zip", unzip(t, download(t, b, "/srv", backup.Zip)), map[string]string{
		"srv/": "", "srv/.._up": "inside", "srv/" + hostileName: "hostile", "srv/ls": "program", "srv/sh": "program",
		"srv/passwd": "-> /etc/passwd", "srv/twice": "newer",
	})
	wantEqual(t, "tar", untar(t, download(t, b, "/srv", backup.Tar)), map[string]string{
		"srv/": "5 33  ", `srv/..\up`: "0 33 b inside", "srv/" + hostileName: "0 33 b hostile",
		"srv/ls": "0 33 b program",
		"srv/sh": "1 33 b srv/ls", "srv/passwd": "2 33  /etc/passwd", "srv/pipe": "6 33  ", "srv/twice": "0 33 b newer",
	})
	wantEqual(t, "members of the root", len(unzip(t, download(t, b, "/", backup.Zip))), 9)
	wantDownloadError(t, b, "/srv/passwd", model.ErrInvalid, "not a regular file")
	wantDownloadError(t, b, "/srv/passwd/x", model.ErrNotFound, "does not exist")

	writeArchive(t, dir, member{tar.TypeReg, `\../\../up`, "inside"})
	wantEqual(t, "zip", unzip(t, download(t, b, "/", backup.Zip)), map[string]string{"_../_../up": "inside"})

	large := strings.Repeat("0123456789abcdef", 1<<20+1)
	writeArchive(t, dir, member{tar.TypeReg, "a", large}, member{tar.TypeLink, "b", "a"})
	if got := unzip(t, download(t, b, "/", backup.Zip)); len(got) != 2 || got["a"] != large || got["b"] != large {
		t.Errorf("the replaced archive has %d members, or the copies of its large file differ", len(got))
	}
	r, w := io.Pipe()
	r.Close()
	testutil.WantErrorWith(t, b.Download(t.Context(), "/a", backup.Plain, w), io.ErrClosedPipe, "")
	wantEqual(t, "after an interrupted download", listEntries(t, b, "/b"), []string{fmt.Sprint(". f ", len(large))})

	testutil.Must(t, os.RemoveAll(dir))
	wantDownloadError(t, b, "/a", model.ErrNotFound, "does not exist")
}

func TestUnusableArchiveListsNoFiles(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, filepath.Base(archiveName))
	writeArchive(t, dir, member{tar.TypeSymlink, "a", "/etc"}, member{tar.TypeReg, "a/passwd", "x"})
	b := browse(t, backup.Location{Dump: dir}, archiveName, backup.BrowseOptions{})
	wantDownloadError(t, b, "/a", backup.ErrCorrupt, "not a directory")

	writeArchive(t, dir, member{tar.TypeReg, "a", "intact"})
	data := testutil.Value(os.ReadFile(file))(t)
	data[len(data)-1] ^= 1 // the checksum, which follows all files
	testutil.Must(t, os.WriteFile(file, data, 0o600))
	wantDownloadError(t, b, "/a", backup.ErrCorrupt, "corrupt")

	const vma = "vzdump-qemu-100-2026_01_02-03_04_05.vma.zst"
	testutil.Must(t, os.Rename(file, filepath.Join(dir, vma)))
	p := worker.Process{Command: []string{"/proc/self/exe", serveArgument}}
	_, err := p.Browse(t.Context(), backup.Location{Dump: dir}, "backup/"+vma, backup.BrowseOptions{})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "sauh backup restore")
}

func TestBrowserReportsWorkerExit(t *testing.T) {
	dir := t.TempDir()
	writeArchive(t, dir)
	ctx, cancel := context.WithCancel(t.Context())
	p := worker.Process{Command: []string{"/proc/self/exe", serveArgument}}
	b := testutil.Value(p.Browse(ctx, backup.Location{Dump: dir}, archiveName, backup.BrowseOptions{}))(t)
	cancel()
	testutil.Must(t, b.Close())
	wantDownloadError(t, b, "/a", backup.ErrClosed, "retry")

	hung := worker.Process{Command: []string{"sh", "-c", "exec cat >/dev/null"}, Stall: time.Millisecond}
	_, err := hung.Browse(t.Context(), backup.Location{Storage: "nas"}, archiveName, backup.BrowseOptions{})
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "nas")

	at := backup.Location{Repository: new(repotest.Directory(t, ""))}
	testutil.Must(t, worker.Local{}.Init(t.Context(), at))
	withDisks := testutil.Value(worker.Local{}.Backup(t.Context(), at, backup.Request{
		Type: backup.VM, VMID: 100, Time: time.Unix(1, 0), Disks: []backup.Disk{{Device: "drive-scsi0"}},
		Exports: map[string]backup.Export{"drive-scsi0": {Data: []byte("disk")}},
	}))(t)
	t.Setenv("PATH", dir)
	_, err = p.Browse(t.Context(), at, withDisks.Info.Name, backup.BrowseOptions{})
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "apt install --no-install-recommends guestfish")
}
