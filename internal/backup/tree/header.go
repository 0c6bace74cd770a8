package tree

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

const (
	blockSize = 512
	// nameSize is the size of the fields for the name and the link's target.
	nameSize = 100
)

// header is a tar header in the POSIX format. archive/tar cannot write those of sparse files.
type header struct {
	kind       byte
	name, link string
	mode       uint32
	uid, gid   uint32
	size       int64
	modified   unix.Timespec
	device     uint64
	// records are PAX records. encode adds those for values that do not fit their fields.
	records map[string]string
}

// encode returns the header's blocks, with an extended header first if one is needed.
func (h header) encode() []byte {
	if h.records == nil {
		h.records = map[string]string{}
	}
	block := make([]byte, blockSize)
	text := func(at int, key, value string) {
		if copy(block[at:at+nameSize], value) < len(value) {
			h.records[key] = value
		}
	}
	number := func(at, size int, key string, value int64) {
		if value < 0 || value >= 1<<(3*(size-1)) {
			h.records[key], value = strconv.FormatInt(value, 10), 0
		}
		copy(block[at:], fmt.Sprintf("%0*o", size-1, value))
	}
	text(0, "path", h.name)
	number(100, 8, "", int64(h.mode&0o7777))
	number(108, 8, "uid", int64(h.uid))
	number(116, 8, "gid", int64(h.gid))
	number(124, 12, "size", h.size)
	number(136, 12, "mtime", h.modified.Sec)
	block[156] = h.kind
	text(157, "linkpath", h.link)
	copy(block[257:], "ustar\x0000")
	number(329, 8, "", int64(unix.Major(h.device))) // Linux has 12 and 20 bits for them
	number(337, 8, "", int64(unix.Minor(h.device)))
	if t := h.modified; t.Nsec != 0 && t.Sec >= 0 {
		h.records["mtime"] = fmt.Sprintf("%d.%09d", t.Sec, t.Nsec)
	}
	sum := 8 * int(' ') // the checksum's own field counts as spaces
	for _, b := range block {
		sum += int(b)
	}
	copy(block[148:], fmt.Sprintf("%06o\x00 ", sum))
	if len(h.records) == 0 {
		return block
	}
	records := encodeRecords(h.records)
	extended := header{kind: 'x', name: "./PaxHeaders/file", mode: 0o644, size: int64(len(records))}
	return slices.Concat(extended.encode(), records, padding(extended.size), block)
}

func encodeRecords(records map[string]string) []byte {
	var out bytes.Buffer
	for _, key := range slices.Sorted(maps.Keys(records)) {
		rest := " " + key + "=" + records[key] + "\n"
		length := len(rest) // it counts its own digits
		for length != len(rest)+len(strconv.Itoa(length)) {
			length++
		}
		out.WriteString(strconv.Itoa(length) + rest)
	}
	return out.Bytes()
}

// padding fills the last block of size bytes.
func padding(size int64) []byte { return make([]byte, -size&(blockSize-1)) }
