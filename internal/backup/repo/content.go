package repo

import (
	"bytes"
	"context"
	"crypto/aes"
	"errors"
	"io"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/compression"
	"github.com/kopia/kopia/repo/content"
)

// maxContentSize is the size of the largest content (kopia's term for a deduplicated block) that the package reads.
const maxContentSize = 256 << 20

// fetch reads a content from the target, and authenticates it. kopia's own reader would trust its cache, and sync each
// chunk to it.
func (t *target) fetch(ctx context.Context, id content.ID) ([]byte, error) {
	info, err := t.repo.ContentInfo(ctx, id)
	if errors.Is(err, content.ErrContentNotFound) {
		return nil, corruptf("chunk %s is missing from the index", id)
	} else if err != nil {
		return nil, t.indexError(ctx, err)
	}
	hash := id.Hash()
	if info.OriginalLength > maxContentSize || len(hash) < aes.BlockSize {
		return nil, corruptf("the index entry of chunk %s is invalid", id)
	}
	data, err := t.store.get(ctx, info.PackBlobID, int64(info.PackOffset), int64(info.PackedLength))
	switch {
	case errors.Is(err, blob.ErrBlobNotFound):
		return nil, corruptf("pack %s is missing", info.PackBlobID)
	case errors.Is(err, blob.ErrInvalidRange):
		return nil, corruptf("pack %s is truncated", info.PackBlobID)
	case err != nil:
		return nil, err
	}
	t.store.decoders <- struct{}{}
	defer func() { <-t.store.decoders }()
	encryptor := t.repo.ContentReader().ContentFormat().Encryptor()
	data, err = decrypt(encryptor.Decrypt, data, hash[len(hash)-aes.BlockSize:])
	if err == nil && info.CompressionHeaderID != content.NoCompression {
		out := &limitedBuffer{data: make([]byte, 0, info.OriginalLength)}
		err = compression.DecompressByHeader(out, bytes.NewReader(data))
		data = out.data
	}
	if err != nil {
		return nil, corruptf("pack %s does not match its checksums", info.PackBlobID)
	}
	return data, nil
}

// decrypt calls kopia's exported Decrypt. It is generic because the types of that method's buffers are internal.
func decrypt[Bytes, Buffer any, Pointer interface {
	*Buffer
	Append([]byte)
	Bytes() Bytes
	ToByteSlice() []byte
	Close()
}](f func(Bytes, []byte, Pointer) error, data, nonce []byte) ([]byte, error) {
	in, out := Pointer(new(Buffer)), Pointer(new(Buffer))
	defer in.Close()
	defer out.Close()
	in.Append(data)
	if err := f(in.Bytes(), nonce, out); err != nil {
		return nil, err
	}
	return out.ToByteSlice(), nil
}

// limitedBuffer does not grow beyond its capacity.
type limitedBuffer struct{ data []byte }

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if len(p) > cap(b.data)-len(b.data) {
		return 0, io.ErrShortBuffer
	}
	b.data = append(b.data, p...)
	return len(p), nil
}

func isZero(data []byte) bool {
	return len(data) == 0 || data[0] == 0 && bytes.Equal(data[1:], data[:len(data)-1])
}
