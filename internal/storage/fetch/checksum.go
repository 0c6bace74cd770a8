package fetch

import (
	"crypto/md5"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"hash"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Checksum is the expected checksum of a file. The zero value disables the check.
type Checksum struct {
	Algorithm string // "sha256"
	Value     string // hexadecimal
}

// Reader wraps r, and returns model.ErrInvalid instead of io.EOF if the checksum does not match. Reader itself returns
// model.ErrInvalid if c is malformed.
func (c Checksum) Reader(r io.Reader) (io.Reader, error) {
	if c == (Checksum{}) {
		return r, nil
	}
	algorithms := map[string]func() hash.Hash{
		"md5": md5.New, "sha1": sha1.New, "sha224": sha256.New224, "sha256": sha256.New, "sha384": sha512.New384,
		"sha512": sha512.New,
	}
	algorithm, ok := algorithms[c.Algorithm]
	if !ok {
		return nil, model.Invalidf("checksum-algorithm", "unknown algorithm %q: use sha256 or sha512", c.Algorithm)
	}
	v := &verifyingReader{r: r, hash: algorithm(), want: strings.ToLower(c.Value)}
	if b, err := hex.DecodeString(v.want); err != nil || len(b) != v.hash.Size() {
		return nil, model.Invalidf("checksum", "%q is not a valid %s checksum: expected %d hexadecimal digits",
			c.Value, c.Algorithm, 2*v.hash.Size())
	}
	return v, nil
}

// verifyingReader is the reader returned by [Checksum.Reader].
type verifyingReader struct {
	r    io.Reader
	hash hash.Hash
	want string
}

func (v *verifyingReader) Read(p []byte) (int, error) {
	n, err := v.r.Read(p)
	v.hash.Write(p[:n])
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	if got := hex.EncodeToString(v.hash.Sum(nil)); got != v.want {
		return n, model.Invalidf("checksum",
			"checksum mismatch: got %s, expected %s; the file is corrupt or is a different file, and was discarded",
			got, v.want)
	}
	return n, io.EOF
}
