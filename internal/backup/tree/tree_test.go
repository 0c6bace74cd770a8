package tree_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/xattr"
	"sauh.dev/sauh/internal/testutil"
)

// tarFlags are those of Proxmox VE, for backup and for restore.
const tarFlags = "--one-file-system -p --sparse --numeric-owner --acls --xattrs --xattrs-include='user.*' " +
	"--xattrs-include=security.capability"

func config() map[string][]byte {
	return map[string][]byte{backup.ContainerConfig: []byte("hostname: a\n")}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func shell(t testing.TB, dir, script string, stdin []byte) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, bytes.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil || stderr.Len() > 0 {
		t.Fatalf("%s: %v: %s", script, err, &stderr)
	}
	return out
}

func treeOf(t testing.TB, dir string, exclude ...string) *backup.Tree {
	t.Helper()
	root, err := os.OpenFile(dir, unix.O_PATH, 0)
	must(t, err)
	t.Cleanup(func() { root.Close() })
	return &backup.Tree{Root: root, Exclude: exclude}
}

func archiveOf(t testing.TB, dir string, exclude ...string) []byte {
	t.Helper()
	var out bytes.Buffer
	_, err := tree.Write(t.Context(), &out, *treeOf(t, dir, exclude...), config())
	must(t, err)
	return out.Bytes()
}

func needRoot(t testing.TB) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root to set owners")
	}
}

// sample creates files of every kind.
func sample(t *testing.T) string {
	t.Helper()
	needRoot(t)
	dir := t.TempDir()
	shell(t, dir, `mkdir -p etc shared/plain; echo a > etc/a; ln etc/a hard; ln -s /etc/passwd link; mkfifo fifo
		mknod null c 1 3; mknod disk b 259 70000; echo s > suid; chown 3000000:70000 suid; chmod 6755 suid
		: > empty; echo x > shared/plain/file; echo ping > ping; echo odd > "$(printf 'new\nline\377')"
		long=$(printf '%0200d' 1); mkdir $long; echo l > $long/$long; ln -s $long/$long far; ln $long/$long zz
		truncate -s 8M holes $long/hole; echo x | dd of=holes bs=4k seek=100 conv=notrunc status=none
		echo end | dd of=tail bs=4k seek=300 status=none; touch -d 1960-01-01 empty; chown -h 7:8 link`, nil)
	acl := "user::rwx,user:1:r-x,user:54321:rw-,group::r--,group:54322:--x,mask::rwx,other::---"
	acls, err := xattr.FromRecords(map[string]string{"SCHILY.acl.access": acl, "SCHILY.acl.default": acl})
	must(t, err)
	for name, value := range acls {
		must(t, unix.Setxattr(dir+"/shared", name, value, 0))
	}
	must(t, unix.Setxattr(dir+"/etc/a", "user.a=b%25", []byte("\x00\n\xff"), 0))
	must(t,
		unix.Setxattr(dir+"/ping", "security.capability", append([]byte{1, 0, 0, 2, 0, 0x20}, make([]byte, 14)...), 0))
	return dir
}

// describe returns all that a backup must preserve, by path.
func describe(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	must(t, filepath.WalkDir(dir, func(file string, d fs.DirEntry, err error) error {
		must(t, err)
		var st unix.Stat_t
		must(t, unix.Lstat(file, &st))
		link, _ := os.Readlink(file)
		text := fmt.Sprintf("%o %d:%d links=%d dev=%x %v %q", st.Mode, st.Uid, st.Gid, st.Nlink, st.Rdev, st.Mtim, link)
		if d.Type().IsRegular() {
			data, err := os.ReadFile(file)
			must(t, err)
			text += fmt.Sprintf(" %x sparse=%t", sha256.Sum256(data), st.Blocks*512 < st.Size/2)
		}
		for _, name := range []string{"user.a=b%25", "security.capability", xattr.AccessACL, xattr.DefaultACL} {
			value := make([]byte, 200)
			if n, err := unix.Lgetxattr(file, name, value); err == nil {
				text += fmt.Sprintf(" %s=%x", name, value[:n])
			}
		}
		all[strings.TrimPrefix(file, dir)] = text
		return nil
	}))
	return all
}

func TestFilesSurviveInBothDirectionsWithGNUTar(t *testing.T) {
	from := sample(t)
	want := describe(t, from)
	conf := t.TempDir()
	shell(t, conf, "mkdir -p etc/vzdump; echo 'hostname: a' > etc/vzdump/pct.conf; : > etc/vzdump/pct.fw", nil)
	ours := archiveOf(t, from)
	theirs := shell(t, from, "tar cf - "+tarFlags+" -C "+conf+" ./etc/vzdump/pct.conf ./etc/vzdump/pct.fw -C "+
		from+" ./", nil)
	for name, archive := range map[string][]byte{"ours": ours, "GNU tar's": theirs} {
		files, err := tree.Files(bytes.NewReader(archive))
		must(t, err)
		if diff := cmp.Diff(config(), files); diff != "" {
			t.Errorf("configuration in %s (-want +got):\n%s", name, diff)
		}
		to := t.TempDir()
		must(t, tree.Extract(t.Context(), bytes.NewReader(archive), nil))
		must(t, tree.Extract(t.Context(), bytes.NewReader(archive), treeOf(t, to)))
		if diff := cmp.Diff(want, describe(t, to)); diff != "" {
			t.Errorf("files from %s (-want +got):\n%s", name, diff)
		}
	}
	// GNU tar lets files inherit default ACLs, so its result is compared with that from its own archive.
	var results []map[string]string
	for _, archive := range [][]byte{theirs, ours} {
		to := t.TempDir()
		shell(t, to, "tar xf - "+tarFlags+" --warning=no-timestamp --exclude=./etc/vzdump", archive)
		results = append(results, describe(t, to))
	}
	if diff := cmp.Diff(results[0], results[1]); diff != "" || len(results[1]) != len(want) {
		t.Errorf("GNU tar extracts %d of %d files (-its archive +ours):\n%s", len(results[1]), len(want), diff)
	}
}

func TestExclusionsMatchAsInGNUTar(t *testing.T) {
	dir := t.TempDir()
	shell(t, dir, `mkdir -p tmp/d var/tmp var/run/d srv/tmp; touch tmp/.a tmp/d/b var/run/a.pid var/run/d/b.pid \
		var/run/c srv/tmp/a.log srv/a+b 'srv/[x' 'srv/*' srv/1`, nil)
	list := func(archive []byte) []string {
		return slices.Sorted(strings.Lines(string(shell(t, dir, "tar tf - --exclude=./etc", archive))))
	}
	for _, pattern := range []string{
		"/tmp/?*", "/var/run/?*.pid", "tmp", "*.log", "/srv", "run/d", "a+b", "/srv/[0-9]", "/srv/[!a]", "[x", `\*`,
		"/srv/[[:digit:]]", "mp", "./tmp",
	} {
		option := "--no-anchored --exclude='" + pattern + "'"
		if pattern[0] == '/' {
			option = "--anchored --exclude='." + pattern + "'"
		}
		want := list(shell(t, dir, "tar cf - "+option+" ./", nil))
		if diff := cmp.Diff(want, list(archiveOf(t, dir, pattern))); diff != "" {
			t.Errorf("%s (-GNU tar +got):\n%s", pattern, diff)
		}
	}
	got := list(archiveOf(t, dir, "/tmp/", "/srv/1/"))
	if slices.Contains(got, "./tmp/\n") || !slices.Contains(got, "./srv/1\n") {
		t.Errorf("a trailing slash must match only directories: %q", got)
	}
}

func TestATruncatedStreamIsCorrupt(t *testing.T) {
	needRoot(t)
	dir := t.TempDir()
	shell(t, dir, "seq 300 > a; truncate -s 1M b; echo x >> b", nil)
	whole := archiveOf(t, dir)
	for size := 0; size < len(whole); size += 256 {
		for _, to := range []*backup.Tree{nil, treeOf(t, t.TempDir())} {
			if err := tree.Extract(t.Context(), bytes.NewReader(whole[:size]), to); !errors.Is(err, backup.ErrCorrupt) {
				t.Errorf("%d of %d bytes, extracting %t: %v", size, len(whole), to != nil, err)
			}
		}
	}
	broken := io.MultiReader(bytes.NewReader(whole[:2000]), iotest.ErrReader(unix.ESTALE))
	if err := tree.Extract(t.Context(), broken, treeOf(t, t.TempDir())); !errors.Is(err, unix.ESTALE) {
		t.Errorf("a failing storage is reported as %v", err)
	}
}

func tarOf(t *testing.T, headers ...tar.Header) io.Reader {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, h := range headers {
		must(t, w.WriteHeader(&h))
	}
	must(t, w.Close())
	return &out
}

func TestNothingOutsideTheRootIsReadOrWritten(t *testing.T) {
	needRoot(t)
	outside, dir := t.TempDir(), t.TempDir()
	shell(t, outside, "echo confidential > file", nil)
	before := describe(t, outside)
	hostile := []tar.Header{
		{Typeflag: tar.TypeSymlink, Name: "./out", Linkname: outside},
		{Typeflag: tar.TypeReg, Name: "./out/new"},
		{Typeflag: tar.TypeChar, Name: "./out/device"},
		{Typeflag: tar.TypeReg, Name: "../" + filepath.Base(outside) + "/new"},
		{Typeflag: tar.TypeLink, Name: "./hard", Linkname: "./out/file"},
		{Typeflag: tar.TypeSymlink, Name: "./link", Linkname: outside + "/file"},
		{Typeflag: tar.TypeFifo, Name: "./link", Mode: 0o777},
	}
	to := treeOf(t, dir)
	if err := tree.Extract(t.Context(), tarOf(t, hostile...), to); err == nil {
		t.Error("the archive was accepted")
	}
	to.IgnoreErrors = true
	must(t, tree.Extract(t.Context(), tarOf(t, hostile...), to))
	if diff := cmp.Diff(before, describe(t, outside)); diff != "" {
		t.Errorf("changes outside the root:\n%s", diff)
	}
	if bytes.Contains(archiveOf(t, dir), []byte("confidential")) {
		t.Error("the backup followed a symbolic link")
	}
}

func TestAContainerCannotSupplyItsOwnConfiguration(t *testing.T) {
	needRoot(t)
	dir, to := t.TempDir(), t.TempDir()
	shell(t, dir, "mkdir -p etc/vzdump; echo forged | tee etc/vzdump/pct.conf > etc/vzdump/pct.fw", nil)
	archive := archiveOf(t, dir)
	if bytes.Contains(archive, []byte("forged")) {
		t.Error("the archive has the container's files")
	}
	must(t, tree.Extract(t.Context(), bytes.NewReader(archive), treeOf(t, to)))
	if got := slices.Sorted(maps.Keys(describe(t, to))); !slices.Equal(got, []string{"", "/etc"}) {
		t.Errorf("restored %q", got)
	}
	if _, err := tree.Files(tarOf(t, tar.Header{Name: "./bin/sh"})); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("configuration of a template: %v", err)
	}
}

func TestASparseFileOfTerabytesIsRestored(t *testing.T) {
	needRoot(t)
	from := t.TempDir()
	shell(t, from, "echo data | dd of=image bs=1 seek=2T status=none; truncate -s 4T image", nil)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // reading the holes would take minutes
	defer cancel()
	for _, archive := range [][]byte{archiveOf(t, from), shell(t, from, "tar cf - "+tarFlags+" .", nil)} {
		to := t.TempDir()
		must(t, tree.Extract(ctx, bytes.NewReader(archive), treeOf(t, to)))
		got := shell(t, to, "stat -c %s image; dd if=image bs=1 skip=2T count=5 status=none", nil)
		if string(got) != "4398046511104\ndata\n" {
			t.Errorf("size and data: %q", got)
		}
	}
}

func TestAFragmentedSparseFileOfGNUTarIsRestored(t *testing.T) {
	testutil.Slow(t, "archives and restores 90 MiB")
	needRoot(t)
	from, to := t.TempDir(), t.TempDir()
	pair := append(bytes.Repeat([]byte("x"), 512), make([]byte, 512)...)
	must(t, os.WriteFile(from+"/database", bytes.Repeat(pair, 90_000), 0o600))
	archive := shell(t, from, "truncate -s +1M database; tar cf - --hole-detection=raw "+tarFlags+" .", nil)
	must(t, tree.Extract(t.Context(), bytes.NewReader(archive), nil))
	must(t, tree.Extract(t.Context(), bytes.NewReader(archive), treeOf(t, to)))
	shell(t, to, "cmp database "+from+"/database", nil)
}
