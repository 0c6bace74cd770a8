package nfs3

import (
	"encoding/binary"
	"io/fs"
	"strings"
	"time"
)

// xdr is data in XDR encoding (RFC 4506), which uses units of four bytes.
type xdr []byte

func (x xdr) uint32(all ...uint32) xdr {
	for _, v := range all {
		x = binary.BigEndian.AppendUint32(x, v)
	}
	return x
}

func (x xdr) uint64(all ...uint64) xdr {
	for _, v := range all {
		x = binary.BigEndian.AppendUint64(x, v)
	}
	return x
}

func (x xdr) opaque(b []byte) xdr {
	x = append(x.uint32(uint32(len(b))), b...) //nolint:gosec // at most maxData
	return append(x, make([]byte, padding(len(b)))...)
}

func padding(n int) int { return (4 - n%4) % 4 }

// reply decodes a server's reply. Reading past its end returns zeroes and sets malformed.
type reply struct {
	rest      []byte
	malformed bool
}

func (r *reply) take(n int) []byte {
	if n < 0 || n > len(r.rest) {
		r.malformed, r.rest = true, nil
		return make([]byte, min(max(n, 0), 8))
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reply) skip(n int)     { r.take(n) }
func (r *reply) uint32() uint32 { return binary.BigEndian.Uint32(r.take(4)) }
func (r *reply) uint64() uint64 { return binary.BigEndian.Uint64(r.take(8)) }

// int64 reads a size. One that overflows int64 sets malformed.
func (r *reply) int64() int64 {
	n := int64(r.uint64()) //nolint:gosec // checked on the next line
	if n < 0 {
		r.malformed = true
	}
	return n
}

func (r *reply) opaque() []byte {
	n := int(r.uint32())
	b := r.take(n)
	r.skip(padding(n))
	if r.malformed {
		return nil
	}
	return b
}

// handle reads a file handle, which the client sends back in later calls.
func (r *reply) handle() handle {
	h := r.opaque()
	r.malformed = r.malformed || len(h) == 0 || len(h) > maxHandle
	return h
}

// File types.
const (
	typeFile = 1
	typeDir  = 2
)

// attributes reads a file's optional attributes (post_op_attr).
func (r *reply) attributes() (i Info, known bool) {
	if r.uint32() == 0 {
		return i, false
	}
	switch r.uint32() {
	case typeFile:
	case typeDir:
		i.Mode = fs.ModeDir
	default:
		i.Mode = fs.ModeIrregular // such as a link or a device, which are never used
	}
	i.Mode |= fs.FileMode(r.uint32()) & fs.ModePerm
	r.skip(12) // links, user, group
	i.Size, i.Used = r.int64(), r.int64()
	r.skip(16) // device, file system
	i.ID = r.uint64()
	r.skip(8) // atime
	i.Modified = time.Unix(int64(r.uint32()), int64(r.uint32()))
	r.skip(8) // ctime
	return i, !r.malformed
}

// skipWCC skips the file attributes from before and after a call (wcc_data).
func (r *reply) skipWCC() {
	if r.uint32() != 0 {
		r.skip(24)
	}
	r.attributes()
}

// entries reads directory entries. The next call continues at the returned cookie.
func (r *reply) entries(cookie uint64) (all []Info, next uint64, end bool) {
	for r.uint32() != 0 && !r.malformed {
		r.skip(8) // file ID; also in the attributes
		name := string(r.opaque())
		cookie = r.uint64()
		i, _ := r.attributes()
		i.Name = name
		// Callers join the name to the directory's path, so it must not lead anywhere else.
		r.malformed = r.malformed || name == "" || len(name) > maxName || strings.ContainsAny(name, "/\x00")
		if r.uint32() != 0 {
			r.opaque()
		}
		all = append(all, i)
	}
	return all, cookie, r.uint32() != 0
}
