// Package dump is the file format for a copy of the store (the cluster's etcd): configuration snapshots, backups and
// caches.
//
// A dump is gzip-compressed JSON, one object per line, so that zcat and jq can read it: a header, one line per key in
// key order, and the SHA-256 sum of all lines before the last. It contains the cluster's secrets unencrypted,
// unless its header says that it has none.
//
// Invariant: [Read] returns exactly what [Write] was given, or an error. It never returns part of a dump.
package dump

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

var (
	// ErrDamaged means that the data is not a dump, or is truncated or altered.
	ErrDamaged = errors.New("not a complete Sauh configuration backup")
	// ErrNewer means that a later release wrote the dump in a format that this release cannot read.
	ErrNewer = errors.New("written in a newer format; upgrade Sauh on this node")
)

const (
	formatName    = model.BackupFormat
	formatVersion = 1
	// Every version begins with signature, and with gzipMagic while it is compressed.
	signature = model.BackupSignature
	gzipMagic = "\x1f\x8b"
	// maxBytes bounds the uncompressed size, and with it the memory that a damaged file can cost.
	maxBytes = 256 << 20
)

// Header says where and when a dump was taken.
type Header struct {
	Cluster  string `json:"cluster"` // the cluster's name
	UUID     string `json:"uuid"`
	Node     string `json:"node"`     // the node that took it
	Release  string `json:"release"`  // the version of Sauh that took it
	Time     int64  `json:"time"`     // Unix seconds
	Revision int64  `json:"revision"` // of the store
	// NoSecrets means that the keys with secrets were left out.
	NoSecrets bool `json:"no_secrets,omitempty"`
}

// Dump is the store's keys at one revision.
type Dump struct {
	Header
	KVs []store.KV // in key order after Read; in any order for Write
}

type firstLine struct {
	Format  string `json:"format"`
	Version int    `json:"version"`
	Keys    int    `json:"keys"`
	Header
}

type keyLine struct {
	Key    blob  `json:"key"`
	Value  blob  `json:"value"`
	Create int64 `json:"create"`
	Mod    int64 `json:"mod"`
}

type lastLine struct {
	SHA256 string `json:"sha256"`
}

// blob is encoded as a string if it is UTF-8, and as {"base64": "..."} otherwise, because JSON strings cannot hold
// other bytes.
type blob []byte

type encodedBlob struct {
	Base64 []byte `json:"base64"`
}

func (b blob) MarshalJSON() ([]byte, error) {
	if utf8.Valid(b) {
		return json.Marshal(string(b))
	}
	return json.Marshal(encodedBlob{b})
}

func (b *blob) UnmarshalJSON(data []byte) error {
	if bytes.HasPrefix(data, []byte("{")) {
		var e encodedBlob
		err := json.Unmarshal(data, &e)
		*b = e.Base64
		return err
	}
	var s string
	err := json.Unmarshal(data, &s)
	*b = blob(s)
	return err
}

func byKey(a, b store.KV) int { return strings.Compare(a.Key, b.Key) }

// Write encodes d. It does not modify d.KVs.
func Write(w io.Writer, d Dump) error {
	zw, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
	if err != nil {
		return err
	}
	sum := sha256.New()
	enc := json.NewEncoder(io.MultiWriter(zw, sum))
	if err := enc.Encode(firstLine{formatName, formatVersion, len(d.KVs), d.Header}); err != nil {
		return err
	}
	for _, kv := range slices.SortedFunc(slices.Values(d.KVs), byKey) {
		if err := enc.Encode(keyLine{blob(kv.Key), kv.Value, kv.CreateRevision, kv.ModRevision}); err != nil {
			return err
		}
	}
	if err := enc.Encode(lastLine{hex.EncodeToString(sum.Sum(nil))}); err != nil {
		return err
	}
	return zw.Close()
}

// Read decodes and verifies a dump, also one that a browser or gunzip has decompressed. Errors: ErrDamaged, ErrNewer.
func Read(r io.Reader) (Dump, error) {
	lines, first, err := open(r)
	if err != nil {
		return Dump{}, err
	}
	d := Dump{Header: first.Header}
	for range first.Keys {
		var l keyLine
		if err := lines.next(&l); err != nil {
			return Dump{}, err
		}
		kv := store.KV{Key: string(l.Key), Value: l.Value, CreateRevision: l.Create, ModRevision: l.Mod}
		if n := len(d.KVs); kv.Key == "" || n > 0 && byKey(d.KVs[n-1], kv) >= 0 {
			return Dump{}, fmt.Errorf("%w: key %q is empty, repeated or out of order", ErrDamaged, kv.Key)
		}
		d.KVs = append(d.KVs, kv)
	}
	want := hex.EncodeToString(lines.sum.Sum(nil))
	var last lastLine
	if err := lines.next(&last); err != nil {
		return Dump{}, err
	}
	if _, err := lines.r.ReadByte(); last.SHA256 != want || !errors.Is(err, io.EOF) {
		return Dump{}, fmt.Errorf("%w: the checksum does not match", ErrDamaged)
	}
	return d, nil
}

// ReadHeader decodes only the header, and does not verify the checksum. Errors: ErrDamaged, ErrNewer.
func ReadHeader(r io.Reader) (Header, error) {
	_, first, err := open(r)
	return first.Header, err
}

type lineReader struct {
	r   *bufio.Reader
	sum hash.Hash
}

func open(r io.Reader) (lineReader, firstLine, error) {
	var first firstLine
	buffered := bufio.NewReader(r)
	r = buffered
	start, err := buffered.Peek(len(gzipMagic))
	if string(start) == gzipMagic {
		r, err = gzip.NewReader(buffered)
	}
	if err != nil {
		return lineReader{}, first, damaged(err)
	}
	lines := lineReader{bufio.NewReader(io.LimitReader(r, maxBytes)), sha256.New()}
	if start, err := lines.r.Peek(len(signature)); err == nil && string(start) != signature {
		return lineReader{}, first, fmt.Errorf("%w: it has another format, or was converted", ErrDamaged)
	}
	switch err = lines.next(&first); {
	case err != nil:
	case first.Version < 1:
		err = ErrDamaged
	case first.Version > formatVersion:
		err = ErrNewer
	}
	return lines, first, err
}

func (l lineReader) next(v any) error {
	line, err := l.r.ReadBytes('\n')
	if err == nil {
		_, _ = l.sum.Write(line) // a hash never fails
		err = json.Unmarshal(line, v)
	}
	if err != nil {
		return damaged(err)
	}
	return nil
}

func damaged(cause error) error {
	if errors.Is(cause, io.EOF) || errors.Is(cause, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: it is empty or truncated", ErrDamaged)
	}
	return fmt.Errorf("%w: %w", ErrDamaged, cause)
}

// Save replaces the file at path atomically and durably. Only its owner can read it.
func Save(path string, d Dump) error {
	var buf bytes.Buffer
	if err := Write(&buf, d); err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	return sys.WriteFile(path, buf.Bytes())
}

// Load reads the file at path. Errors: ErrDamaged, ErrNewer, os.ErrNotExist.
func Load(path string) (Dump, error) {
	f, err := os.Open(path)
	if err != nil {
		return Dump{}, err
	}
	defer f.Close()
	d, err := Read(f)
	if err != nil {
		return Dump{}, fmt.Errorf("%s: %w", path, err)
	}
	return d, nil
}
