package backupbench

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

const (
	mib = 1 << 20
	// Each 20 MiB of a disk have 12 MiB of programs and text, 3 MiB of incompressible data, and 5 MiB of free space.
	stripe, filesEnd, dataEnd = 20, 12, 15
	// changeSize is the granularity of the dirty bitmap.
	changeSize = 64 << 10
	bitmap     = "changes"
)

// disk is a raw image. It is the data file of a qcow2 image, which only adds a persistent dirty bitmap, so that QEMU,
// zstd and restic all read the same file.
type disk struct {
	raw, qcow2 string
	sizeMiB    int
	random     *rand.ChaCha8
}

func run(b *testing.B, argv ...string) {
	b.Helper()
	if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
		b.Fatalf("%s: %v: %s", argv[0], err, out)
	}
}

func newDisk(b *testing.B, sizeMiB int) *disk {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], testutil.Seed(b))
	dir := b.TempDir()
	d := &disk{dir + "/disk.raw", dir + "/disk.qcow2", sizeMiB, rand.NewChaCha8(seed)}
	run(b, "qemu-img", "create", "-f", "qcow2", "-o", "data_file_raw=on,data_file="+d.raw, d.qcow2,
		fmt.Sprint(sizeMiB, "M"))
	run(b, "qemu-img", "bitmap", "--add", "-g", fmt.Sprint(changeSize), d.qcow2, bitmap)

	f := testutil.Value(os.OpenFile(d.raw, os.O_WRONLY, 0))(b)
	defer f.Close()
	files, data := systemFiles(b), make([]byte, mib)
	defer files.Close()
	for i := range int64(sizeMiB) {
		switch {
		case i%stripe < filesEnd:
			testutil.Value(io.ReadFull(files, data))(b)
			for block := range slices.Chunk(data, changeSize) { // files that are used again must not be deduplicated
				d.random.Read(block[:8])
			}
		case i%stripe < dataEnd:
			d.random.Read(data)
		default:
			continue
		}
		testutil.Value(f.WriteAt(data, i*mib))(b)
	}
	testutil.Must(b, f.Sync())
	return d
}

// systemFiles is an endless stream of this machine's files, each padded to a block as in a file system.
func systemFiles(b *testing.B) io.ReadCloser {
	const blockSize, maxFileSize = 4096, 8 * mib
	var paths []string
	testutil.Must(b, filepath.WalkDir("/usr", func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			paths = append(paths, path)
		}
		return nil
	}))
	if len(paths) == 0 {
		b.Fatal("/usr has no files")
	}
	random := rand.New(rand.NewPCG(testutil.Seed(b), 0))
	random.Shuffle(len(paths), func(i, j int) { paths[i], paths[j] = paths[j], paths[i] })
	r, w := io.Pipe()
	go func() {
		var data bytes.Buffer
		for i := 0; ; i++ {
			data.Reset()
			if f, err := os.Open(paths[i%len(paths)]); err == nil {
				data.ReadFrom(io.LimitReader(f, maxFileSize))
				f.Close()
			}
			data.Write(make([]byte, -data.Len()&(blockSize-1)))
			if _, err := w.Write(data.Bytes()); err != nil {
				return
			}
		}
	}()
	return r
}

// change clears the bitmap, and has QEMU overwrite 1 % of the disk with incompressible data, scattered over its used
// space.
func (d *disk) change(b *testing.B) {
	run(b, "qemu-img", "bitmap", "--clear", d.qcow2, bitmap)
	const perMiB = mib / changeSize
	argv, dir, data := []string{"qemu-io", "-f", "qcow2", "-t", "writeback"}, b.TempDir(), make([]byte, changeSize)
	places := slices.DeleteFunc(rand.New(d.random).Perm(d.sizeMiB*perMiB), func(i int) bool {
		return i/perMiB%stripe >= dataEnd
	})
	for _, i := range places[:d.sizeMiB*perMiB/100+1] {
		d.random.Read(data)
		file := fmt.Sprintf("%s/%d", dir, i)
		testutil.Must(b, os.WriteFile(file, data, 0o600))
		argv = append(argv, "-c", fmt.Sprintf("write -q -s %s %d %d", file, int64(i)*changeSize, changeSize))
	}
	run(b, append(argv, d.qcow2)...)
	testutil.Must(b, os.RemoveAll(dir))
}

// serve exports the disk with its bitmap, as a running VM does, until stop is called.
func (d *disk) serve(b *testing.B, base string) (e backup.Export, stop func()) {
	socket := filepath.Join(b.TempDir(), "nbd")
	cmd := exec.CommandContext(b.Context(), "qemu-nbd", "--read-only", "--format=qcow2", "--bitmap="+bitmap,
		"--socket="+socket, d.qcow2)
	cmd.Stderr = os.Stderr
	testutil.Must(b, cmd.Start())
	var conn net.Conn
	testutil.Eventually(b, "qemu-nbd listens", func() bool {
		conn, _ = net.Dial("unix", socket)
		return conn != nil
	})
	defer conn.Close()
	e = backup.Export{Socket: testutil.Value(conn.(*net.UnixConn).File())(b), Bitmap: bitmap, Base: base}
	return e, func() {
		e.Socket.Close()
		testutil.Must(b, cmd.Wait())
	}
}
