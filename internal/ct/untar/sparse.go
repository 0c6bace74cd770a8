package untar

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
)

const (
	sparsePrefix = "GNU.sparse."
	// maxMapSize bounds the memory for the map of one file. A typical extent takes four bytes.
	maxMapSize = 64 << 20
)

// sparseMap is a queue of the extents of data in a sparse file.
type sparseMap struct {
	// encoded has two varints for each extent: the length of the hole before it, and its own length.
	encoded []byte
	// end is the end offset of the last extent, and data the total length of all extents.
	end, data int64
}

func (m *sparseMap) add(offset, length int64) error {
	switch {
	case offset < m.end || length > math.MaxInt64-offset:
		return tar.ErrHeader
	case len(m.encoded) >= maxMapSize:
		return fmt.Errorf("%w: a sparse file has too many holes", tar.ErrFieldTooLong)
	case length > 0:
		m.encoded = binary.AppendUvarint(binary.AppendUvarint(m.encoded, uint64(offset-m.end)), uint64(length))
		m.end, m.data = offset+length, m.data+length
	}
	return nil
}

func (m *sparseMap) take() (hole, length int64, ok bool) {
	if len(m.encoded) == 0 {
		return 0, 0, false
	}
	before, i := binary.Uvarint(m.encoded)
	own, j := binary.Uvarint(m.encoded[i:])
	m.encoded = m.encoded[i+j:]
	return int64(before), int64(own), true
}

// readSparseMap reads the map of a file in one of GNU tar's sparse formats, and gives h its real name and size. It does
// nothing for other files.
func (r *Reader) readSparseMap(h *tar.Header, b *block) (err error) {
	record := func(key string) string { return h.PAXRecords[sparsePrefix+key] }
	switch major := record("major"); {
	case h.Typeflag == tar.TypeGNUSparse:
		h.Typeflag = tar.TypeReg
		h.Size, err = r.readOldMap(b)
	case major == "1" && record("minor") == "0":
		if h.Size, err = parseSize(record("realsize")); err == nil {
			err = r.readLeadingMap()
		}
	case major == "0" || major == "" && record("map") != "":
		if h.Size, err = parseSize(cmp.Or(record("size"), record("realsize"))); err == nil {
			err = r.extents.addList(record("map"))
		}
	case major != "":
		return fmt.Errorf("%w: unknown sparse format %.10q", tar.ErrHeader, major)
	default:
		return nil
	}
	if err != nil {
		return err
	}
	if r.extents.end > h.Size || r.extents.data != r.stored {
		return tar.ErrHeader
	}
	h.Name, r.size, r.end = cmp.Or(record("name"), h.Name), h.Size, 0
	r.nextExtent()
	return nil
}

// addList adds offsets and lengths that are separated by commas, as in the formats 0.0 and 0.1.
func (m *sparseMap) addList(list string) error {
	next := func() (int64, error) {
		number, rest, _ := strings.Cut(list, ",")
		list = rest
		return parseSize(number)
	}
	for list != "" {
		if err := m.addNext(next); err != nil {
			return err
		}
	}
	return nil
}

// addNext adds the extent whose offset and length are the next two numbers.
func (m *sparseMap) addNext(next func() (int64, error)) error {
	offset, err := next()
	if err != nil {
		return err
	}
	length, err := next()
	if err != nil {
		return err
	}
	return m.add(offset, length)
}

// readLeadingMap reads the map of format 1.0, which fills whole blocks before the data. It has one number on each line:
// the count of extents, and then their offsets and lengths.
func (r *Reader) readLeadingMap() error {
	var text []byte
	var b block
	next := func() (int64, error) {
		for {
			if line, rest, ok := bytes.Cut(text, []byte("\n")); ok {
				text = rest
				return parseSize(string(line))
			} else if len(text) >= blockSize {
				return 0, tar.ErrHeader
			}
			if _, err := r.readStored(b[:]); err != nil {
				return 0, err
			}
			text = append(text, b[:]...)
		}
	}
	count, err := next()
	for ; err == nil && count > 0; count-- {
		err = r.extents.addNext(next)
	}
	return err
}

// readOldMap reads the map of the GNU format, and returns the file's real size. The map starts in the header b, and
// continues in blocks that do not count as content.
func (r *Reader) readOldMap(b *block) (size int64, err error) {
	const magicField, mapField, moreField, sizeField, numberSize, extensionSize = 257, 386, 482, 483, 12, 504
	if !bytes.HasPrefix(b[magicField:], []byte("ustar  \x00")) {
		return 0, tar.ErrHeader
	}
	if size, err = parseField(b[sizeField:][:numberSize]); err != nil {
		return 0, err
	}
	for entries, more := b[mapField:moreField], b[moreField]; ; entries, more = b[:extensionSize], b[extensionSize] {
		for entry := range slices.Chunk(entries, 2*numberSize) {
			if entry[0] == 0 {
				break
			}
			offset, offsetErr := parseField(entry[:numberSize])
			length, lengthErr := parseField(entry[numberSize:])
			if err := cmp.Or(offsetErr, lengthErr, r.extents.add(offset, length)); err != nil {
				return 0, err
			}
		}
		if more == 0 {
			return size, nil
		}
		if _, err := io.ReadFull(r.r, b[:]); err != nil {
			return 0, unexpected(err)
		}
	}
}

// parseField reads a number of 12 bytes. It is octal, or binary from 8 GiB.
func parseField(field []byte) (int64, error) {
	if rest, ok := bytes.CutPrefix(field, []byte("\x80\x00\x00\x00")); ok && rest[0] < 0x80 {
		return int64(binary.BigEndian.Uint64(rest)), nil
	}
	n, err := strconv.ParseUint("0"+strings.Trim(string(field), " \x00"), 8, 63)
	if err != nil {
		return 0, tar.ErrHeader
	}
	return int64(n), nil
}
