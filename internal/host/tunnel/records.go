package tunnel

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
)

const (
	// maxRecord is the maximum payload of a record. It holds what a Unix socket can queue by default, and still fits
	// into a core's cache.
	maxRecord = 256 << 10
	// lengthSize is the size of a record's header, which has the length of the payload.
	lengthSize = 4
	// recordKeyLabel distinguishes the key of the records from others that TLS derives.
	recordKeyLabel = "EXPORTER-sauh-relay"
)

// records is one end of a relay's connection after the TLS handshake. It encrypts in place with AES-128-GCM, whereas
// package tls copies each byte and makes a system call for every 16 KiB. The key is unique to the connection, only one
// end sends, and the nonce is the record's number. An empty record ends the stream.
type records struct {
	conn   net.Conn
	aead   cipher.AEAD
	number uint64
	buf    []byte
}

func newRecords(conn *tls.Conn) (*records, error) {
	state := conn.ConnectionState()
	key, err := state.ExportKeyingMaterial(recordKeyLabel, nil, 128/8)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	return &records{conn: conn.NetConn(), aead: aead, buf: make([]byte, lengthSize+maxRecord+aead.Overhead())}, nil
}

func (r *records) nextNonce() []byte {
	nonce := make([]byte, r.aead.NonceSize())
	binary.BigEndian.PutUint64(nonce, r.number)
	r.number++
	return nonce
}

// sendAll sends what it reads from a connection, and the end of the stream at EOF.
func (r *records) sendAll(from net.Conn) error {
	header, payload := r.buf[:lengthSize], r.buf[lengthSize:]
	for {
		n, err := from.Read(payload[:maxRecord])
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		binary.BigEndian.PutUint32(header, uint32(n))
		sealed := r.aead.Seal(payload[:0], r.nextNonce(), payload[:n], header)
		if _, err := r.conn.Write(r.buf[:lengthSize+len(sealed)]); err != nil || n == 0 {
			return err
		}
	}
}

// read returns the next record's payload, which is valid until the next call. It is empty at the end of the stream, and
// with an error.
func (r *records) read() ([]byte, error) {
	header := r.buf[:lengthSize]
	if _, err := io.ReadFull(r.conn, header); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(header)
	if n > maxRecord {
		return nil, errProtocol
	}
	sealed := r.buf[lengthSize:][:int(n)+r.aead.Overhead()]
	if _, err := io.ReadFull(r.conn, sealed); err != nil {
		return nil, err
	}
	return r.aead.Open(sealed[:0], r.nextNonce(), sealed, header)
}
