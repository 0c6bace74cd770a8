// Package boltfile reads a bbolt database that may be damaged.
//
// bbolt maps its file and trusts the pages, and its own check runs in goroutines whose panics escape the caller. A
// truncated or garbled file therefore kills the process with SIGBUS, a panic or endless recursion. This reader uses
// plain reads and visits each page at most once, so every input ends in a result or an error.
package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"syscall"
)

// ErrInUse means that a process has the database open for writing.
var ErrInUse = errors.New("the database is in use")

// The layout of format version 2. Numbers are in the machine's byte order.
const (
	magic, version = 0xED0CDAED, 2

	headerSize  = 16 // page ID (8), flags (2), count (2), overflow pages (4)
	elementSize = 16 // branch: offset (4), key size (4), page (8); leaf: flags, offset, key size, value size (4 each)
	bucketSize  = 16 // root page (8), sequence (8); with root 0, the bucket's only page follows
	metaSize    = 64

	branchPage, leafPage = 1, 2
	bucketElement        = 1
	maxDepth             = 64 // a tree of any real size has fewer than ten levels
)

// Visit receives one record. The slices are valid only during the call.
type Visit func(bucket string, key, value []byte) error

// Walk verifies the structure of the database and visits the records of each bucket in key order. It stops at the first
// error. An error that wraps neither a syscall.Errno nor ErrInUse describes damage, unless visit returned it.
func Walk(path string, visit Visit) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return ErrInUse
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	r := &reader{file: f, size: uint64(info.Size()), seen: map[uint64]bool{}, visit: visit}
	if err := r.readMeta(); err != nil {
		return err
	}
	return r.walk(r.root, span{})
}

type meta struct {
	pageSize, root, pages, txn uint64
}

type reader struct {
	meta
	file  *os.File
	size  uint64
	seen  map[uint64]bool
	visit Visit
}

// span is a page's place in its tree: its keys are at least low, and below high unless that is nil.
type span struct {
	bucket    string
	low, high []byte
	depth     int
}

func u16(b []byte) uint64 { return uint64(binary.NativeEndian.Uint16(b)) }
func u32(b []byte) uint64 { return uint64(binary.NativeEndian.Uint32(b)) }
func u64(b []byte) uint64 { return binary.NativeEndian.Uint64(b) }

func (r *reader) read(offset, n uint64) ([]byte, error) {
	if offset > r.size || n > r.size-offset {
		return nil, fmt.Errorf("the file is truncated to %d bytes", r.size)
	}
	b := make([]byte, n)
	_, err := r.file.ReadAt(b, int64(offset))
	return b, err
}

// readMeta chooses the newer of the valid meta pages, as bbolt does. A power loss can tear one of them.
func (r *reader) readMeta() error {
	r.pageSize = uint64(os.Getpagesize())
	for id := range uint64(2) {
		page, err := r.read(id*r.pageSize, r.pageSize)
		if err != nil {
			return err
		}
		b := page[headerSize:][:metaSize]
		sum := fnv.New64a()
		sum.Write(b[:metaSize-8])
		m := meta{pageSize: u32(b[8:]), root: u64(b[16:]), pages: u64(b[40:]), txn: u64(b[48:])}
		valid := u32(b) == magic && u32(b[4:]) == version && u64(b[56:]) == sum.Sum64() &&
			m.pageSize >= headerSize+metaSize
		if valid && (r.root == 0 || m.txn > r.txn) {
			r.meta = m
		}
	}
	if r.root == 0 {
		return errors.New("the file has no valid header")
	}
	return nil
}

// page reads a page with its overflow pages.
func (r *reader) page(id uint64) ([]byte, error) {
	if id < 2 || id >= r.pages {
		return nil, fmt.Errorf("a reference to page %d is out of range", id)
	}
	page, err := r.read(id*r.pageSize, r.pageSize)
	if err != nil {
		return nil, err
	}
	count := u32(page[12:]) + 1
	if u64(page) != id || id+count > r.pages {
		return nil, fmt.Errorf("page %d is corrupt", id)
	}
	for i := id; i < id+count; i++ {
		if r.seen[i] {
			return nil, fmt.Errorf("page %d is referenced twice", i)
		}
		r.seen[i] = true
	}
	if count == 1 {
		return page, nil
	}
	return r.read(id*r.pageSize, count*r.pageSize)
}

func (r *reader) walk(id uint64, in span) error {
	page, err := r.page(id)
	if err != nil {
		return err
	}
	return r.walkPage(id, page, in)
}

func (r *reader) walkPage(id uint64, page []byte, in span) error {
	elements, ok := parse(page, in)
	if !ok || in.depth > maxDepth {
		return fmt.Errorf("page %d is corrupt", id)
	}
	for i, e := range elements {
		var err error
		switch {
		case u16(page[8:]) == branchPage:
			below := span{in.bucket, e.key, in.high, in.depth + 1}
			if i+1 < len(elements) {
				below.high = elements[i+1].key
			}
			err = r.walk(e.child, below)
		case !e.bucket:
			err = r.visit(in.bucket, e.key, e.value)
		case u64(e.value) == 0:
			err = r.walkPage(id, e.value[bucketSize:], span{bucket: string(e.key), depth: in.depth + 1})
		default:
			err = r.walk(u64(e.value), span{bucket: string(e.key), depth: in.depth + 1})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

type element struct {
	key, value []byte
	child      uint64 // of a branch page
	bucket     bool   // the value is a bucket
}

// parse returns the elements of a page, and whether they lie within it and are in order.
func parse(page []byte, in span) ([]element, bool) {
	size := uint64(len(page))
	if size < headerSize {
		return nil, false
	}
	kind, count := u16(page[8:]), u16(page[10:])
	if kind != leafPage && (kind != branchPage || count == 0) || headerSize+count*elementSize > size {
		return nil, false
	}
	elements := make([]element, count)
	for i := range count {
		at, e := headerSize+i*elementSize, &elements[i]
		b := page[at:]
		start, keySize, valueSize := at+u32(b[4:]), u32(b[8:]), u32(b[12:])
		if kind == branchPage {
			start, keySize, valueSize, e.child = at+u32(b), u32(b[4:]), 0, u64(b[8:])
		} else {
			e.bucket = u32(b)&bucketElement != 0
		}
		if keySize == 0 || start+keySize+valueSize > size || e.bucket && valueSize < bucketSize {
			return nil, false
		}
		e.key, e.value = page[start:][:keySize], page[start+keySize:][:valueSize]
		if bytes.Compare(e.key, in.low) < 0 || in.high != nil && bytes.Compare(e.key, in.high) >= 0 ||
			i > 0 && bytes.Compare(e.key, elements[i-1].key) <= 0 {
			return nil, false
		}
	}
	return elements, true
}
