package archive_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/testutil"
)

func openTree(t *testing.T, files ...string) *backup.Tree {
	dir := t.TempDir()
	for _, name := range files {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), bytes.Repeat([]byte(name), 512), 0o600))
	}
	root := testutil.Value(os.Open(dir))(t)
	t.Cleanup(func() { root.Close() })
	return &backup.Tree{Root: root, IgnoreErrors: true}
}

func streamSources(t *testing.T) []backup.Source {
	image := backuptest.NewImage(1<<20).Fill(1, 4096, 200_000)
	return []backup.Source{backuptest.VM(100, 1, map[string]*backuptest.Image{"drive-scsi0": image}), {
		Type: backup.Container, VMID: 200, Time: backuptest.Time(1),
		Files: map[string][]byte{backup.ContainerConfig: []byte("hostname: web\n")},
		Tree:  openTree(t, "a", "b"),
	}}
}

// readStream restores data, of which the first half is the head.
func readStream(t *testing.T, typ backup.Type, data []byte) error {
	dst := backup.Destination{Disks: map[string]io.WriterAt{"drive-scsi0": backuptest.NewImage(1 << 20)}}
	if typ == backup.Container {
		dst = backup.Destination{Tree: openTree(t)}
	}
	return archive.Stream{
		Head: data[:len(data)/2], Pipe: bytes.NewBuffer(data[len(data)/2:]),
	}.Read(t.Context(), "", dst)
}

func TestATruncatedStreamIsNeverRestored(t *testing.T) {
	for _, src := range streamSources(t) {
		for compression, program := range map[string]string{"": "sh", "gzip": "sh", "zstd": "zstd", "lzo": "lzop"} {
			t.Run(string(src.Type)+" "+compression, func(t *testing.T) {
				if _, err := exec.LookPath(program); err != nil {
					t.Skip(err)
				}
				var pipe bytes.Buffer
				o := backup.WriteOptions{Compression: compression}
				res := testutil.Value(archive.Stream{Pipe: &pipe}.Write(t.Context(), src, o))(t)
				data := pipe.Bytes()
				m, err := archive.Stream{Head: data}.Manifest(t.Context(), "")
				if err != nil || m.Type != src.Type || len(m.Files) == 0 || res.Stored != int64(len(data)) {
					t.Fatalf("%d bytes, result %+v, manifest %+v, error %v", len(data), res, m, err)
				}
				testutil.Must(t, readStream(t, src.Type, data))
				cuts := []int{len(data) - 1, len(data) - 4, len(data) / 2, 10}
				for cut := 0; compression == "" && cut < len(data); cut += 512 { // where files and extents end
					cuts = append(cuts, cut)
				}
				for _, cut := range cuts {
					if err := readStream(t, src.Type, data[:cut]); !errors.Is(err, backup.ErrCorrupt) {
						t.Errorf("%d of %d bytes: got %v", cut, len(data), err)
					}
				}
			})
		}
	}
}

func TestTheStreamOfAnUnconfirmedBackupIsTruncated(t *testing.T) {
	refusal := errors.New("the guest has moved")
	ctx := backup.WithConfirm(t.Context(), func(context.Context) error { return refusal })
	for _, src := range streamSources(t) {
		var pipe bytes.Buffer
		if _, err := (archive.Stream{Pipe: &pipe}).Write(ctx, src, backup.WriteOptions{}); !errors.Is(err, refusal) {
			t.Errorf("%s: got %v", src.Type, err)
		}
		if err := readStream(t, src.Type, pipe.Bytes()); !errors.Is(err, backup.ErrCorrupt) {
			t.Errorf("%s: the restore returned %v", src.Type, err)
		}
	}
}
