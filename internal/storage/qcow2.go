package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
)

// Header is what the beginning of a qcow2 image says, as far as it decides which files QEMU and qemu-img open for it. Whoever has written it has chosen them:
// the guest's QEMU, or the maker of an image that somebody brings.
type Header struct {
	Is            bool   // r begins like a qcow2 image
	Size          int64  // bytes that a guest sees; 0 if no volume can have them
	Backing       string // the file that holds what this one does not
	BackingFormat string // as what that is opened; "" lets QEMU guess by its content
	DataElsewhere bool   // the data is in another file, which it names
}

// The limits, in bytes, of QEMU's caches for the tables of a qcow2 image. They hold the tables of 2 TiB of allocated
// clusters. Creating or deleting a snapshot visits all of those, and with QEMU's default limits it rereads, rewrites
// and flushes them many times. QEMU fills the caches on demand, and frees what has been unused for ten minutes.
const (
	L2CacheSize       = 256 << 20
	RefcountCacheSize = 64 << 20
)

// headerSize is how much of an image is read. QEMU puts all that it has to say before its tables within a KiB, and then the name, which has 1023 bytes at most.
const headerSize = 4096

// ErrHeader is that of a header which QEMU never writes.
var ErrHeader = errors.New("the header is corrupt")

// The numbers are those of QEMU's docs/interop/qcow2.txt; all are big-endian.
const (
	qcow2Magic       = "QFI\xfb"
	dataElsewhere    = 1 << 2     // of the incompatible features
	backingFormatExt = 0xe2792aca // the type of a header extension
)

// ReadHeader reads the header as QEMU does, which matters where somebody wrote it to be misread: what a short file lacks is zero, and of two extensions
// of a kind the last one counts. With an error, which is ErrHeader or r's, the fields before the wrong place are filled in.
func ReadHeader(r io.ReaderAt) (h Header, err error) {
	head := make([]byte, headerSize)
	if _, err := r.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return h, err
	}
	version := binary.BigEndian.Uint32(head[4:])
	if string(head[:4]) != qcow2Magic || version < 2 {
		return h, nil
	}
	h.Is = true
	if size := binary.BigEndian.Uint64(head[24:]); size <= uint64(MaxSize) {
		h.Size = int64(size)
	}
	extensions := uint64(72)
	if version > 2 { // in version 2 they begin where these fields are
		h.DataElsewhere = binary.BigEndian.Uint64(head[72:])&dataElsewhere != 0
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

// backingFormat looks for it in the extensions, which lie between two places of the header.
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
