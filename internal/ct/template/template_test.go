package template_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

type entry struct {
	tar.Header
	content string
}

func file(name, content string) entry { return entry{tar.Header{Name: name, Mode: 0o644}, content} }

func special(kind byte, name, target string) entry {
	return entry{Typeflag: kind, Name: name, Linkname: target, Mode: 0o755}
}

func pack(t *testing.T, entries ...entry) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range entries {
		e.Size = int64(len(e.content))
		testutil.Must(t, w.WriteHeader(&e.Header))
		testutil.Value(w.Write([]byte(e.content)))(t)
	}
	testutil.Must(t, w.Close())
	return b.Bytes()
}

func compress(t *testing.T, program string, data []byte) []byte {
	if _, err := exec.LookPath(program); err != nil {
		t.Skip(err)
	}
	cmd := exec.Command(program)
	cmd.Stdin = bytes.NewReader(data)
	return testutil.Value(cmd.Output())(t)
}

func unpackInto(
	ctx context.Context, t *testing.T, root *os.File, data []byte, o template.Options,
) (template.Info, error) {
	if !testutil.Privileged() {
		t.Skip("setting owners requires root")
	}
	name := filepath.Join(t.TempDir(), "template")
	testutil.Must(t, os.WriteFile(name, data, 0o600))
	return template.Unpack(ctx, name, root, o)
}

func newRoot(t *testing.T) *os.File {
	root := testutil.Value(os.OpenFile(t.TempDir(), unix.O_PATH, 0))(t)
	t.Cleanup(func() { root.Close() })
	return root
}

func unpack(t *testing.T, data []byte) (string, template.Info, error) {
	root := newRoot(t)
	info, err := unpackInto(t.Context(), t, root, data, template.Options{})
	return root.Name(), info, err
}

func wantFiles(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	got := map[string]string{}
	testutil.Must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			got[name] = string(testutil.Value(os.ReadFile(filepath.Join(dir, name)))(t))
		}
		return err
	}))
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func wantInvalid(t *testing.T, err error, text string) {
	t.Helper()
	if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an invalid-input error with %q", err, text)
	}
}

func TestEveryCompressionIsDetectedAndEveryTruncationReported(t *testing.T) {
	plain := pack(t, file("./a", "first"), file("./etc/b", strings.Repeat("x", 512)))
	for _, program := range []string{"cat", "gzip", "xz", "zstd"} {
		t.Run(program, func(t *testing.T) {
			data := compress(t, program, plain)
			dir, _, err := unpack(t, data)
			testutil.Must(t, err)
			wantFiles(t, dir, map[string]string{"a": "first", "etc/b": strings.Repeat("x", 512)})
			// an entry ends at a third of the size
			for _, size := range []int{7, len(data) / 3, len(data) * 2 / 3, len(data) - 1} {
				_, err := unpackInto(t.Context(), t, newRoot(t), data[:size], template.Options{IgnoreErrors: true})
				wantInvalid(t, err, "truncated or damaged")
			}
		})
	}
}

func TestNonTemplateFilesAreRejected(t *testing.T) {
	for want, data := range map[string][]byte{
		"contains no files":        nil,
		"not a container template": bytes.Repeat([]byte("<html>"), 200),
		"skopeo":                   pack(t, file(strings.Repeat("a", 64)+"/VERSION", "1.0")),
	} {
		_, _, err := unpack(t, data)
		wantInvalid(t, err, want)
	}
}

func TestAttributesLinksAndHolesArePreserved(t *testing.T) {
	const netRaw = "\x01\x00\x00\x02\x00\x20\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	when := time.Unix(1e9, 0)
	dir, _, err := unpack(t, pack(t,
		entry{Typeflag: tar.TypeDir, Name: "bin/", Mode: 0o1750, Uid: 5, ModTime: when},
		entry{tar.Header{Name: "bin/ping", Mode: 0o6755, Uid: 7, Gid: 8, ModTime: when, PAXRecords: map[string]string{
			"SCHILY.xattr.security.capability": netRaw, "SCHILY.xattr.trusted.overlay.opaque": "y",
		}}, "program"},
		special(tar.TypeLink, "bin/ping6", "./bin/ping"), special(tar.TypeFifo, "fifo", ""),
		special(tar.TypeChar, "null", ""), file("sparse", strings.Repeat("\x00", 1<<20)+"end"),
	))
	testutil.Must(t, err)
	var st unix.Stat_t
	for name, want := range map[string]string{"bin": "41750 5:0", "bin/ping6": "106755 7:8"} {
		testutil.Must(t, unix.Lstat(dir+"/"+name, &st))
		if got := fmt.Sprintf("%o %d:%d", st.Mode, st.Uid, st.Gid); got != want || st.Mtim.Sec != when.Unix() {
			t.Errorf("%s has %s and time %d, want %s", name, got, st.Mtim.Sec, want)
		}
	}
	value := make([]byte, 100)
	if n, err := unix.Getxattr(dir+"/bin/ping", "security.capability", value); err != nil ||
		string(value[:n]) != netRaw {
		t.Errorf("the capability was lost: %v", err)
	}
	if _, err := unix.Getxattr(dir+"/bin/ping", "trusted.overlay.opaque", value); err == nil {
		t.Error("a trusted attribute was set")
	}
	if unix.Lstat(dir+"/null", &st) == nil {
		t.Error("a device node was created")
	}
	if err := unix.Lstat(dir+"/sparse", &st); err != nil || st.Size != 1<<20+3 || st.Blocks > 256 {
		t.Errorf("the sparse file has %d bytes in %d blocks: %v", st.Size, st.Blocks, err)
	}
}

func TestNoEntryChangesAnythingOutsideTheRoot(t *testing.T) {
	outside := t.TempDir()
	victim, up := outside+"/victim", strings.Repeat("../", 20)
	testutil.Must(t, os.WriteFile(victim, []byte("safe"), 0o600))
	var before, after unix.Stat_t
	testutil.Must(t, unix.Stat(victim, &before))
	for name, entries := range map[string][]entry{
		"dot-dot":            {file(up+victim, "x")},
		"absolute":           {file(victim, "x")},
		"linked directory":   {special(tar.TypeSymlink, "l", outside), file("l/victim", "x"), file("l/new", "x")},
		"relative link":      {special(tar.TypeSymlink, "l", up+outside), file("l/victim", "x")},
		"linked file":        {special(tar.TypeSymlink, "l", victim), file("l", "x")},
		"directory on link":  {special(tar.TypeSymlink, "l", victim), special(tar.TypeDir, "l", "")},
		"hard link":          {special(tar.TypeLink, "h", victim), special(tar.TypeLink, "i", up+victim)},
		"hard link via link": {special(tar.TypeSymlink, "l", outside), special(tar.TypeLink, "h", "l/victim")},
		"hard link to link":  {special(tar.TypeSymlink, "l", victim), special(tar.TypeLink, "h", "l")},
		"whiteout": {
			special(tar.TypeSymlink, "l", outside), file("l/.wh.victim", ""), file("l/.wh..wh..opq", ""),
		},
		"parent whiteout": {file(".wh...", "")},
		"root as a link":  {special(tar.TypeSymlink, ".", outside), file("victim", "x")},
	} {
		layer := pack(t, entries...)
		for _, data := range [][]byte{layer, newImage(t).archive(runtime.GOARCH, layer)} {
			_, err := unpackInto(t.Context(), t, newRoot(t), data, template.Options{IgnoreErrors: true})
			if unix.Stat(victim, &after); err != nil || after.Ctim != before.Ctim || after.Nlink != 1 {
				t.Errorf("%s: the outside file changed, or: %v", name, err)
			}
		}
	}
	wantFiles(t, outside, map[string]string{"victim": "safe"})
	_, _, err := unpack(t, pack(t, file("../x", "")))
	wantInvalid(t, err, `".."`)
}

func TestAbsoluteSymlinkResolvesInsideRoot(t *testing.T) {
	dir, _, err := unpack(t,
		pack(t, file("usr/lib/a", "1"), special(tar.TypeSymlink, "lib", "/usr/lib"), file("lib/b", "2")))
	testutil.Must(t, err)
	wantFiles(t, dir, map[string]string{"usr/lib/a": "1", "usr/lib/b": "2"})
}

func TestAFullDetachedMountIsReported(t *testing.T) {
	root, err := sys.CreateMount("tmpfs", []sys.FileSystemOption{{Key: "size", Value: "64k"}}, 0)
	if err != nil {
		t.Skip("cannot mount tmpfs:", err)
	}
	defer root.Close()
	testutil.Value(unpackInto(t.Context(), t, root, pack(t, file("d/a", "1"), file("d", "2")), template.Options{}))(t)
	data := pack(t, file("large", strings.Repeat("x", 1<<17)))
	if _, err := unpackInto(t.Context(), t, root, data,
		template.Options{IgnoreErrors: true}); !errors.Is(err, template.ErrNoSpace) {
		t.Errorf("got %v, want ErrNoSpace", err)
	}
}

func TestCancellationIsNotReportedAsDamage(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	data := newImage(t).archive(runtime.GOARCH, pack(t, file("a", "1")))
	_, err := unpackInto(ctx, t, newRoot(t), data, template.Options{Log: func(string, ...any) { cancel() }})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

type object = map[string]any

// image collects the files of an OCI archive.
type image struct {
	t     *testing.T
	files []entry
}

func newImage(t *testing.T) *image { return &image{t: t} }

func (i *image) blob(kind string, data []byte) object {
	sum := fmt.Sprintf("%x", sha256.Sum256(data))
	i.files = append(i.files, file("blobs/sha256/"+sum, string(data)))
	return object{"mediaType": "application/vnd.oci.image." + kind, "digest": "sha256:" + sum, "size": len(data)}
}

func (i *image) json(v any) []byte { return testutil.Value(json.Marshal(v))(i.t) }

func (i *image) manifest(arch string, layers ...[]byte) object {
	var all []object
	for _, l := range layers {
		all = append(all, i.blob("layer.v1.tar+gzip", l))
	}
	config := i.blob("config.v1+json", i.json(object{"os": "linux", "architecture": arch, "config": object{
		"Entrypoint": []string{"/app"}, "Cmd": []string{"--serve"}, "Env": []string{"A=b"},
		"WorkingDir": "/srv", "User": "app", "StopSignal": "SIGQUIT", "Volumes": object{"/data": object{}},
	}}))
	return i.blob("manifest.v1+json", i.json(object{"config": config, "layers": all}))
}

func (i *image) index(manifests ...object) []byte {
	return pack(i.t, append(i.files, file("index.json", string(i.json(object{"manifests": manifests}))))...)
}

func (i *image) archive(arch string, layers ...[]byte) []byte {
	return i.index(i.manifest(arch, layers...))
}

func TestAnImageIsChosenByPlatformAndItsLayersAreApplied(t *testing.T) {
	i := newImage(t)
	native := i.manifest(runtime.GOARCH,
		compress(t, "gzip", pack(t, file("keep", "1"), file("gone/a", "1"), file("o/old", "1"), file("o/d/old", "1"))),
		pack(t, file(".wh.gone", ""), file("o/d/new", "2"), file("o/.wh..wh..opq", ""), file("own", "2"),
			file(".wh.own", "")))
	absent := object{
		"digest": "sha256:" + strings.Repeat("0", 64), "platform": object{"os": "linux", "architecture": "s390x"},
	}
	data := i.index(i.blob("index.v1+json", i.json(object{"manifests": []object{absent, i.manifest("386"), native}})))
	for _, data := range [][]byte{data, compress(t, "gzip", data)} {
		dir, info, err := unpack(t, data)
		testutil.Must(t, err)
		wantFiles(t, dir, map[string]string{"keep": "1", "o/d/new": "2", "own": "2"})
		testutil.Value(os.ReadDir(filepath.Join(dir, "data")))(t)
		if diff := cmp.Diff(template.Info{
			OCI: true, Entrypoint: []string{"/app", "--serve"}, Env: []string{"A=b"},
			WorkDir: "/srv", User: "app", StopSignal: "SIGQUIT",
		}, info); diff != "" {
			t.Error(diff)
		}
	}
}

func TestAForeignOrAlteredImageIsRefused(t *testing.T) {
	layer := pack(t, file("a", "original"))
	good := newImage(t).archive(runtime.GOARCH, layer)
	for want, data := range map[string][]byte{
		`built for "linux/s390x"`:   newImage(t).archive("s390x", layer),
		"does not match its digest": bytes.Replace(good, []byte("original"), []byte("tampered"), 1),
		"truncated or damaged":      good[:len(good)/2],
		"invalid digest":            newImage(t).index(object{"digest": "sha256:../../x"}),
	} {
		_, _, err := unpack(t, data)
		wantInvalid(t, err, want)
	}
}
