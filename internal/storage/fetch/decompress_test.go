package fetch_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/fetch"
	"sauh.dev/sauh/internal/testutil"
)

func TestDecompressReturnsEOFOnlyIfCompleteAndVerified(t *testing.T) {
	content := strings.Repeat("a disk image ", 1000)
	programs := map[string]string{"gz": "gzip", "bz2": "bzip2", "xz": "xz", "zst": "zstd", "lzo": "lzop"}
	for format, program := range programs {
		t.Run(format, func(t *testing.T) {
			if _, err := exec.LookPath(program); err != nil {
				t.Skip(err)
			}
			cmd := exec.CommandContext(t.Context(), program, "-c")
			cmd.Stdin = strings.NewReader(content)
			packed := testutil.Value(cmd.Output())(t)
			read := func(file, summed []byte) (string, error) {
				sum := fetch.Checksum{Algorithm: "sha256", Value: fmt.Sprintf("%x", sha256.Sum256(summed))}
				plain, err := fetch.Decompress(t.Context(), testutil.Value(sum.Reader(bytes.NewReader(file)))(t),
					format)
				if err != nil {
					return "", err
				}
				defer plain.Close()
				got, err := io.ReadAll(plain)
				return string(got), err
			}
			if got, err := read(packed, packed); got != content || err != nil {
				t.Errorf("got %d bytes: %v", len(got), err)
			}
			_, err := read(packed, nil)
			testutil.WantErrorWith(t, err, model.ErrInvalid, "checksum mismatch")
			for _, bad := range [][]byte{packed[:len(packed)-6], []byte(content), nil} {
				_, err = read(bad, bad)
				testutil.WantErrorWith(t, err, model.ErrInvalid, "is not compressed with "+format)
			}
		})
	}
}
