package untar

import (
	"archive/tar"
	"bytes"
	"cmp"
	"io"
	"strconv"
	"strings"
	"time"
)

// maxExtendedSize bounds the memory for a file's PAX records. It holds 250 attributes of the largest size.
const maxExtendedSize = 16 << 20

type block [blockSize]byte

func (r *Reader) next() (*tar.Header, error) {
	var records map[string]string
	var name, link string
	for first := true; ; first = false {
		var b block
		h, err := r.readHeader(&b)
		if err != nil {
			if !first {
				err = unexpected(err)
			}
			return nil, err
		}
		switch h.Typeflag {
		case tar.TypeXGlobalHeader:
			h.PAXRecords, err = r.readRecords(h.Size)
			h.Size, r.size = 0, 0
			return h, err
		case tar.TypeXHeader:
			records, err = r.readRecords(h.Size)
		case tar.TypeGNULongName:
			name, err = r.readName(h.Size)
		case tar.TypeGNULongLink:
			link, err = r.readName(h.Size)
		default:
			if err := applyRecords(h, records); err != nil {
				return nil, err
			}
			h.Name, h.Linkname = cmp.Or(name, h.Name), cmp.Or(link, h.Linkname)
			return h, r.beginFile(h, &b)
		}
		if err != nil {
			return nil, err
		}
	}
}

// readHeader reads the next header into b, and lets archive/tar check and decode that one block.
func (r *Reader) readHeader(b *block) (*tar.Header, error) {
	if err := r.skipEntry(); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(r.r, b[:]); err != nil {
		return nil, err
	}
	if *b == (block{}) { // two blocks of zeroes end the archive
		if _, err := io.ReadFull(r.r, b[:]); err != nil {
			return nil, err
		} else if *b != (block{}) {
			return nil, tar.ErrHeader
		}
		return nil, io.EOF
	}
	const typeField, unusedByte = 156, blockSize - 1
	plain, kind := *b, b[typeField]
	switch kind {
	case tar.TypeXHeader, tar.TypeXGlobalHeader, tar.TypeGNULongName, tar.TypeGNULongLink, tar.TypeGNUSparse:
		// For these types, archive/tar would read beyond the header. Give it a regular file's header with the same
		// checksum.
		plain[typeField], plain[unusedByte] = tar.TypeReg, plain[unusedByte]+kind-tar.TypeReg
	}
	h, err := tar.NewReader(bytes.NewReader(plain[:])).Next()
	if err != nil {
		return nil, err
	}
	h.Typeflag = kind
	return h, nil
}

func (r *Reader) beginFile(h *tar.Header, b *block) error {
	if h.Typeflag == 0 { // the oldest format marks a directory only by its name
		if h.Typeflag = tar.TypeReg; strings.HasSuffix(h.Name, "/") {
			h.Typeflag = tar.TypeDir
		}
	}
	switch h.Typeflag {
	case tar.TypeLink, tar.TypeSymlink, tar.TypeChar, tar.TypeBlock, tar.TypeDir, tar.TypeFifo:
		r.begin(0)
		return nil
	}
	r.begin(h.Size)
	return r.readSparseMap(h, b)
}

func (r *Reader) readExtended(size int64) (string, error) {
	if size > maxExtendedSize {
		return "", tar.ErrFieldTooLong
	}
	r.begin(size)
	data := make([]byte, size)
	_, err := r.readStored(data)
	return string(data), err
}

func (r *Reader) readName(size int64) (string, error) {
	text, err := r.readExtended(size)
	name, _, _ := strings.Cut(text, "\x00")
	return name, err
}

// readRecords reads PAX records, each of the form "LENGTH KEY=VALUE\n".
func (r *Reader) readRecords(size int64) (map[string]string, error) {
	const maxRecords = 1 << 16 // the names of a file's attributes have at most 64 KiB in all
	text, err := r.readExtended(size)
	if err != nil {
		return nil, err
	}
	records := map[string]string{}
	var numbers []byte
	for text != "" {
		digits, _, _ := strings.Cut(text, " ")
		length, err := strconv.Atoi(digits)
		if err != nil || length < len(digits)+2 || length > len(text) || text[length-1] != '\n' {
			return nil, tar.ErrHeader
		}
		key, value, ok := strings.Cut(text[len(digits)+1:length-1], "=")
		switch text = text[length:]; {
		case !ok || key == "" || strings.Contains(key, "\x00"):
			return nil, tar.ErrHeader
		case len(records) == maxRecords:
			return nil, tar.ErrFieldTooLong
		case key == sparsePrefix+"offset" || key == sparsePrefix+"numbytes": // format 0.0 repeats these keys
			numbers = append(append(numbers, ','), value...)
		default:
			records[key] = value
		}
	}
	if numbers != nil {
		records[sparsePrefix+"map"] = string(numbers[1:])
	}
	return records, nil
}

// applyRecords replaces the fields of h for which there is a PAX record.
func applyRecords(h *tar.Header, records map[string]string) (err error) {
	h.PAXRecords = records
	for key, value := range records {
		if value == "" {
			continue
		}
		switch key {
		case "path":
			h.Name = value
		case "linkpath":
			h.Linkname = value
		case "uname":
			h.Uname = value
		case "gname":
			h.Gname = value
		case "uid":
			h.Uid, err = strconv.Atoi(value)
		case "gid":
			h.Gid, err = strconv.Atoi(value)
		case "size":
			h.Size, err = parseSize(value)
		case "mtime":
			h.ModTime, err = parseTime(value)
		case "atime":
			h.AccessTime, err = parseTime(value)
		case "ctime":
			h.ChangeTime, err = parseTime(value)
		}
		if err != nil {
			return tar.ErrHeader
		}
	}
	if strings.Contains(h.Name+h.Linkname, "\x00") {
		return tar.ErrHeader
	}
	return nil
}

func parseSize(decimal string) (int64, error) {
	n, err := strconv.ParseUint(decimal, 10, 63)
	if err != nil {
		return 0, tar.ErrHeader
	}
	return int64(n), nil
}

// parseTime reads seconds since 1970 with an optional fraction.
func parseTime(text string) (time.Time, error) {
	whole, fraction, _ := strings.Cut(text, ".")
	seconds, err := strconv.ParseInt(whole, 10, 64)
	if err != nil {
		return time.Time{}, err
	}
	nanoseconds, err := parseSize((fraction + "000000000")[:9])
	if strings.HasPrefix(whole, "-") {
		nanoseconds = -nanoseconds
	}
	return time.Unix(seconds, nanoseconds), err
}
