package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
)

// Header holds the qcow2 header fields that determine which files QEMU and qemu-img open. They are untrusted: the
// guest's QEMU or the author of an uploaded image wrote them.
type Header struct {
	IsQCOW2       bool   // the file has the qcow2 magic
	Size          int64  // virtual size in bytes; 0 if it is out of range
	Backing       string // name of the backing file
	BackingFormat string // "" lets QEMU probe the backing file's format
	ExternalData  bool   // the image names an external data file
}

// The limits, in bytes, of QEMU's caches for the tables of a qcow2 image. They hold the tables of 2 TiB of allocated
// clusters. Creating or deleting a snapshot visits all of those, and with QEMU's default limits it rereads, rewrites
// and flushes them many times. QEMU fills the caches on demand, and frees what has been unused for ten minutes.
const (
	L2CacheSize       = 256 << 20
	RefcountCacheSize = 64 << 20
)

// headerSize is how many bytes of an image are read. QEMU writes the header and its extensions within 1 KiB, followed
// by a backing file name of at most 1023 bytes.
const headerSize = 4096

// ErrHeader is returned for a header that QEMU would never write.
var ErrHeader = errors.New("the header is corrupt")

// The numbers are those of QEMU's docs/interop/qcow2.txt; all are big-endian.
const (
	qcow2Magic       = "QFI\xfb"
	externalDataBit  = 1 << 2     // of the incompatible features
	backingFormatExt = 0xe2792aca // the type of a header extension
)

// ReadHeader parses the header exactly as QEMU does, which matters for crafted images: bytes missing from a short file
// are zero, and the last of two extensions of one type wins. On an error, which is ErrHeader or r's, the fields parsed
// so far are set.
func ReadHeader(r io.ReaderAt) (h Header, err error) {
	head := make([]byte, headerSize)
	if _, err := r.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return h, err
	}
	version := binary.BigEndian.Uint32(head[4:])
	if string(head[:4]) != qcow2Magic || version < 2 {
		return h, nil
	}
	h.IsQCOW2 = true
	if size := binary.BigEndian.Uint64(head[24:]); size <= uint64(MaxSize) {
		h.Size = int64(size)
	}
	extensions := uint64(72)
	if version > 2 { // in version 2, the extensions start where these fields are
		h.ExternalData = binary.BigEndian.Uint64(head[72:])&externalDataBit != 0
		extensions = uint64(binary.BigEndian.Uint32(head[100:]))
	}
	at, length := binary.BigEndian.Uint64(head[8:]), uint64(binary.BigEndian.Uint32(head[16:]))
	if at == 0 || length == 0 {
		return h, nil
	}
	if at > headerSize || length > headerSize-at {
		return h, ErrHeader
	}
	h.Backing = string(head[at : at+length])
	h.BackingFormat, err = backingFormat(head, extensions, at)
	return h, err
}

// backingFormat finds the backing file format among the header extensions in head[at:end].
func backingFormat(head []byte, at, end uint64) (format string, err error) {
	for at < end {
		if end-at < 8 {
			return "", ErrHeader
		}
		kind, length := binary.BigEndian.Uint32(head[at:]), uint64(binary.BigEndian.Uint32(head[at+4:]))
		at += 8
		if length > end-at {
			return "", ErrHeader
		}
		switch kind {
		case 0:
			return format, nil
		case backingFormatExt:
			text, _, _ := bytes.Cut(head[at:at+length], []byte{0})
			format = string(text)
		}
		at += (length + 7) / 8 * 8
	}
	return format, nil
}
