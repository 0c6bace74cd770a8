package ipmi

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"
)

var errCipher = errors.New("the BMC does not support the cipher suite")

// errNoResponse means that a request timed out. A BMC that has lost a session never responds in it again, so the caller
// opens a new one.
var errNoResponse = errors.New("the BMC is not responding")

// errNoSession is errNoResponse for the first message of a session.
var errNoSession = fmt.Errorf("%w to the request for a session", errNoResponse)

// maxSends is how often a request is sent within one session.
const maxSends = 2

// Payload types of RMCP+.
const (
	payloadIPMI         = 0x00
	payloadOpenRequest  = 0x10
	payloadOpenResponse = 0x11
	payloadRAKP1        = 0x12
	payloadRAKP2        = 0x13
	payloadRAKP3        = 0x14
	payloadRAKP4        = 0x15

	encrypted     = 0x80
	authenticated = 0x40

	authTypeRMCPPlus = 0x06
	rmcpClassIPMI    = 0x07

	// byName in RAKP 1's role selects name-only user lookup.
	byName = 0x10

	consoleAddress = 0x81
	bmcAddress     = 0x20
)

// session is a session with a BMC. It has one outstanding request at a time.
type session struct {
	ctx    context.Context // of the call that owns the session
	conn   net.Conn
	resend time.Duration
	suite  suite

	consoleID, bmcID uint32
	tag              byte // of the messages that open the session
	sequence         uint32
	bmcSequence      uint32 // highest sequence number received from the BMC
	requestSeq       byte   // sequence number of the IPMI message, 6 bits
	keys             keys
}

// open performs the three handshake exchanges in which both sides prove that they know the password. It requests only
// the given privilege level, so the user needs no higher one.
func (s *session) open(user, password string, privilege byte) error {
	if len(user) > 16 || len(password) > 20 {
		return fmt.Errorf("%w: IPMI allows at most 16 characters for the user name and 20 for the password", ErrAuth)
	}
	var random [20]byte
	_, _ = rand.Read(random[:]) // never fails
	s.consoleID = binary.LittleEndian.Uint32(random[16:]) | 1
	h := handshake{password: []byte(password), user: []byte(user), console: random[:16], role: byName | privilege}

	body := slices.Concat([]byte{0, privilege, 0, 0}, le32(s.consoleID), s.suite.proposal())
	response, err := s.handshakeStep(payloadOpenRequest, payloadOpenResponse, body, 36)
	switch {
	case errors.Is(err, errNoResponse):
		return errNoSession
	case errors.Is(err, ErrAuth), errors.Is(err, ErrProtocol): // BMCs reject a suite with various status codes
		return fmt.Errorf("%w, or %w", err, errCipher)
	case err != nil:
		return err
	}
	if !bytes.Equal(response[12:36], s.suite.proposal()) {
		return fmt.Errorf("%w: it selected a different cipher suite", errCipher)
	}
	s.bmcID = binary.LittleEndian.Uint32(response[8:])

	body = slices.Concat([]byte{0, 0, 0, 0}, le32(s.bmcID), h.console, []byte{h.role, 0, 0, byte(len(user))}, h.user)
	response, err = s.handshakeStep(payloadRAKP1, payloadRAKP2, body, 40)
	if err != nil {
		return err
	}
	h.bmc, h.guid = slices.Clone(response[8:24]), slices.Clone(response[24:40])
	if !hmac.Equal(response[40:], h.bmcProof(s.suite, s.consoleID, s.bmcID)) {
		return fmt.Errorf("%w: wrong password", ErrAuth)
	}

	s.keys = h.keys(s.suite)
	body = slices.Concat([]byte{0, 0, 0, 0}, le32(s.bmcID), h.consoleProof(s.suite, s.consoleID))
	response, err = s.handshakeStep(payloadRAKP3, payloadRAKP4, body, 8)
	if err != nil {
		return err
	}
	if !hmac.Equal(response[8:], h.integrity(s.suite, s.keys, s.bmcID)) {
		return fmt.Errorf("%w: the final handshake message failed authentication", ErrAuth)
	}
	return nil
}

// handshakeStep performs one exchange of the handshake. The response has at least length bytes and status 0.
func (s *session) handshakeStep(requestType, responseType byte, body []byte, length int) ([]byte, error) {
	s.tag++
	body[0] = s.tag
	packet := slices.Concat(rmcpHeader(), []byte{authTypeRMCPPlus, requestType}, le32(0), le32(0), le16(len(body)),
		body)
	var response []byte
	err := s.exchange(packet, func(p datagram) bool {
		if p.kind != responseType || p.session != 0 || len(p.payload) < 2 || p.payload[0] != s.tag {
			return false
		}
		response = p.payload
		refused := response[1] != 0 // a rejection may have no further fields
		return refused || len(response) >= 8 && binary.LittleEndian.Uint32(response[4:]) == s.consoleID
	})
	if err != nil {
		return nil, err
	}
	if err := statusError(response[1]); err != nil {
		return nil, err
	}
	if len(response) < length {
		return nil, fmt.Errorf("%w: message %#02x is %d bytes long", ErrProtocol, responseType, len(response))
	}
	return response, nil
}

// statusError translates the status of a handshake message, table 13-15.
func statusError(status byte) error {
	switch status {
	case 0:
		return nil
	case 0x04, 0x05, 0x06, 0x07, 0x10, 0x11:
		return fmt.Errorf("%w: status %#02x", errCipher, status)
	case 0x09, 0x0a, 0x0c, 0x0d, 0x0e, 0x0f:
		return fmt.Errorf("%w: status %#02x", ErrAuth, status)
	}
	return fmt.Errorf("%w: the session was refused with status %#02x", ErrProtocol, status)
}

// command sends one IPMI command and returns the response data. A nonzero completion code is returned as a
// CompletionError.
func (s *session) command(netFn, number byte, data ...byte) ([]byte, error) {
	s.requestSeq = (s.requestSeq + 1) & 0x3f
	head := []byte{bmcAddress, netFn << 2}
	rest := append([]byte{consoleAddress, s.requestSeq << 2, number}, data...)
	message := slices.Concat(head, []byte{checksum(head)}, rest, []byte{checksum(rest)})
	var response []byte
	match := func(p datagram) bool {
		m, ok := s.unseal(p)
		if !ok || len(m) < 8 || m[1]>>2 != netFn|1 || m[4]>>2 != s.requestSeq || m[5] != number {
			return false
		}
		if checksum(m[:2]) != m[2] || checksum(m[3:len(m)-1]) != m[len(m)-1] {
			return false
		}
		response = m[6 : len(m)-1]
		return true
	}
	// Each retransmission gets a new session sequence number, because the BMC drops duplicates.
	if err := s.exchangeNew(func() []byte { return s.seal(message) }, match); err != nil {
		return nil, err
	}
	if response[0] != 0 {
		return nil, CompletionError(response[0])
	}
	return response[1:], nil
}

// close releases the session, because BMCs have few. It does not wait for the response.
func (s *session) close() {
	body := le32(s.bmcID)
	head := []byte{bmcAddress, netFnApp << 2}
	rest := append([]byte{consoleAddress, (s.requestSeq + 1) << 2, cmdCloseSession}, body...)
	_ = s.conn.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	_, _ = s.conn.Write(s.seal(slices.Concat(head, []byte{checksum(head)}, rest, []byte{checksum(rest)})))
}

func (s *session) exchange(packet []byte, match func(datagram) bool) error {
	return s.exchangeNew(func() []byte { return packet }, match)
}

// exchangeNew sends the packets that next returns until a response matches, the context is done, or all attempts time
// out (errNoResponse). It drops datagrams that do not match.
func (s *session) exchangeNew(next func() []byte, match func(datagram) bool) error {
	buf := make([]byte, 1024)
	for range maxSends {
		if err := s.ctx.Err(); err != nil {
			return err
		}
		if _, err := s.conn.Write(next()); err != nil {
			return err
		}
		_ = s.conn.SetReadDeadline(time.Now().Add(s.resend))
		for s.ctx.Err() == nil {
			n, err := s.conn.Read(buf)
			if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
				break
			}
			if err != nil {
				return err
			}
			if p, ok := parseDatagram(buf[:n]); ok && match(p) {
				return nil
			}
		}
	}
	return errNoResponse
}
