package ipmi

import (
	"bytes"
	"encoding/binary"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/testutil"
)

// scriptedBMC is a BMC that responds to each datagram with what respond returns; nil is a timeout.
type scriptedBMC struct {
	net.Conn
	respond func(request []byte) []byte
	next    []byte
}

func (*scriptedBMC) SetReadDeadline(time.Time) error { return nil }

func (s *scriptedBMC) Write(p []byte) (int, error) {
	s.next = s.respond(p)
	return len(p), nil
}

func (s *scriptedBMC) Read(p []byte) (int, error) {
	if s.next == nil {
		return 0, os.ErrDeadlineExceeded
	}
	n := copy(p, s.next)
	s.next = nil
	return n, nil
}

// established returns both sides of an open session.
func established(t testing.TB) (console, bmc *session) {
	s := testutil.Value(suiteOf(CipherSHA256))(t)
	k := keys{integrity: bytes.Repeat([]byte{7}, 32), encryption: bytes.Repeat([]byte{9}, 16)}
	return &session{ctx: t.Context(), suite: s, keys: k, consoleID: 11, bmcID: 22},
		&session{suite: s, keys: k, consoleID: 22, bmcID: 11}
}

func plainDatagram(kind byte, payload []byte) []byte {
	return slices.Concat(rmcpHeader(), []byte{authTypeRMCPPlus, kind}, le32(0), le32(0), le16(len(payload)), payload)
}

// FuzzDatagram also signs each input, so that decryption sees what a faulty BMC with the right keys can send.
func FuzzDatagram(f *testing.F) {
	_, bmc := established(f)
	f.Add(bmc.seal(answer(1, netFnChassis, cmdChassisStatus, 1, 0, 0)))
	f.Add(bmc.seal(nil))
	f.Add(plainDatagram(payloadOpenResponse, make([]byte, 36)))
	f.Add(plainDatagram(payloadRAKP2, make([]byte, 0xffff))[:20])
	f.Fuzz(func(t *testing.T, b []byte) {
		console, _ := established(t)
		testutil.Bounded(t, len(b), func() {
			d, ok := parseDatagram(b)
			if !ok {
				return
			}
			code := console.suite.mac(console.keys.integrity, d.covered)[:console.suite.truncated]
			if _, ok := console.unseal(d); ok && !bytes.Equal(d.code, code) {
				t.Error("a datagram with a wrong authentication code was accepted")
			}
			d.code = code
			if m, ok := console.unseal(d); ok && len(m) >= len(d.payload) {
				t.Errorf("a message of %d bytes in a payload of %d", len(m), len(d.payload))
			}
		})
	})
}

// FuzzHandshake addresses the three responses to the session. With prove, the second one has the right proof of the
// password, so that the third is read.
func FuzzHandshake(f *testing.F) {
	console, _ := established(f)
	opened := slices.Concat(make([]byte, 12), console.suite.proposal())
	f.Add(opened, make([]byte, 72), make([]byte, 24), true)
	f.Add(opened, make([]byte, 72), []byte{}, false)
	f.Add(opened, []byte{0, 0x0d}, []byte{}, false)
	f.Add([]byte{0, 0x11}, []byte{}, []byte{}, false)
	f.Fuzz(func(t *testing.T, first, second, third []byte, prove bool) {
		s, _ := established(t)
		payloads := map[byte][]byte{payloadOpenRequest: first, payloadRAKP1: second, payloadRAKP3: third}
		s.conn = &scriptedBMC{respond: func(request []byte) []byte {
			d, _ := parseDatagram(request)
			p := slices.Clone(payloads[d.kind])
			copy(p, d.payload[:1])
			if len(p) >= 8 {
				binary.LittleEndian.PutUint32(p[4:], s.consoleID)
			}
			if prove && d.kind == payloadRAKP1 && len(p) >= 40 {
				h := handshake{
					password: []byte("secret"), user: []byte("admin"), role: d.payload[24],
					console: d.payload[8:24], bmc: p[8:24], guid: p[24:40],
				}
				p = append(p[:40], h.bmcProof(s.suite, s.consoleID, s.bmcID)...)
			}
			return plainDatagram(d.kind+1, p)
		}}
		testutil.Bounded(t, len(first)+len(second)+len(third), func() {
			if s.open("admin", "secret", privilegeUser) == nil {
				t.Error("a session was opened without the final proof")
			}
		})
	})
}

// FuzzResponse seals each input both as a whole IPMI message and as the content of a well-formed one.
func FuzzResponse(f *testing.F) {
	f.Add(answer(1, netFnChassis, cmdChassisStatus, 0, 0, 0))
	f.Add([]byte{1, 0, 0})
	f.Add(make([]byte, 16))
	f.Fuzz(func(t *testing.T, b []byte) {
		receiving := func(message []byte) *session {
			console, bmc := established(t)
			console.conn = &scriptedBMC{respond: func([]byte) []byte { return bmc.seal(message) }}
			return console
		}
		testutil.Bounded(t, len(b), func() {
			if state, err := receiving(b).power(); (err != nil) != (state == fence.Unknown) {
				t.Errorf("power %s, %v", state, err)
			}
			state, _ := receiving(answer(1, netFnChassis, cmdChassisStatus, b...)).power()
			if state == fence.Off && (len(b) < 3 || b[0]&1 == 1) {
				t.Errorf("chassis status %x was read as off", b)
			}
			if guid, _ := receiving(answer(1, netFnApp, cmdSystemGUID, b...)).guid(); (guid != "") != (len(b) == 16) {
				t.Errorf("%x was read as the GUID %q", b, guid)
			}
		})
	})
}
