package console

import (
	"bytes"
	"crypto/des" // RFB has nothing better
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
)

// ErrPassword is returned when an RFB client presents a wrong password.
var ErrPassword = errors.New("wrong password")

// PasswordSize is the number of significant characters in an RFB password.
const PasswordSize = 8

const (
	greeting      = "RFB 003.008\n"
	challengeSize = 16
)

// RFB security types.
const (
	securityNone    = 1
	securityVNCAuth = 2
)

// ServeDisplay performs the server side of the RFB handshake with password authentication. Afterwards, the client can
// be joined to a display that has completed [ConnectDisplay].
func ServeDisplay(client io.ReadWriter, password string) error {
	version, err := greet(client)
	if err != nil {
		return err
	}
	if err := offer(client, version); err != nil {
		return err
	}
	challenge := make([]byte, challengeSize)
	_, _ = rand.Read(challenge) // never fails
	if _, err := client.Write(challenge); err != nil {
		return err
	}
	response, err := read(client, challengeSize)
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(response, encrypt(password, challenge)) == 0 {
		return errors.Join(ErrPassword, refuse(client, version))
	}
	_, err = client.Write(make([]byte, 4))
	return err
}

func read(from io.Reader, n int) ([]byte, error) {
	b := make([]byte, n)
	_, err := io.ReadFull(from, b)
	return b, err
}

// greet negotiates the protocol version and returns its last digit: 3, 7 or 8.
func greet(client io.ReadWriter) (version byte, err error) {
	if _, err := io.WriteString(client, greeting); err != nil {
		return 0, err
	}
	data, err := read(client, len(greeting))
	if err != nil {
		return 0, err
	}
	if !bytes.HasPrefix(data, []byte("RFB 003.")) {
		return 0, fmt.Errorf("the client sent %q, which is not an RFB protocol version", data)
	}
	return data[len(data)-2] - '0', nil
}

// offer negotiates VNC authentication, the only supported security type. Before version 3.7, the server dictates it.
func offer(client io.ReadWriter, version byte) error {
	if version < 7 {
		_, err := client.Write([]byte{0, 0, 0, securityVNCAuth})
		return err
	}
	if _, err := client.Write([]byte{1, securityVNCAuth}); err != nil {
		return err
	}
	chosen, err := read(client, 1)
	if err == nil && chosen[0] != securityVNCAuth {
		err = fmt.Errorf("the client chose security type %d, which was not offered", chosen[0])
	}
	return err
}

func refuse(client io.Writer, version byte) error {
	out := []byte{0, 0, 0, 1}
	if version >= 8 {
		out = binary.BigEndian.AppendUint32(out, uint32(len(ErrPassword.Error())))
		out = append(out, ErrPassword.Error()...)
	}
	_, err := client.Write(out)
	return err
}

// encrypt computes the VNC authentication response: the challenge under DES, keyed with the first characters of the
// password, each with its bits reversed.
func encrypt(password string, challenge []byte) []byte {
	key := make([]byte, PasswordSize)
	for i := range copy(key, password) {
		key[i] = bits.Reverse8(key[i])
	}
	block, err := des.NewCipher(key)
	if err != nil {
		panic(err) // the key has the right length
	}
	out := make([]byte, challengeSize)
	for i := 0; i < challengeSize; i += des.BlockSize {
		block.Encrypt(out[i:], challenge[i:])
	}
	return out
}

// ConnectDisplay performs the client side of the RFB handshake with a display that needs no password, such as QEMU's.
func ConnectDisplay(display io.ReadWriter) error {
	data, err := read(display, len(greeting))
	if err != nil {
		return err
	}
	if _, err := io.WriteString(display, greeting); err != nil {
		return err
	}
	count, err := read(display, 1)
	if err != nil {
		return err
	}
	kinds, err := read(display, int(count[0]))
	if err != nil {
		return err
	}
	if string(data) != greeting || !bytes.Contains(kinds, []byte{securityNone}) {
		return fmt.Errorf("unsupported display server (version %q, security types %v)", data, kinds)
	}
	if _, err := display.Write([]byte{securityNone}); err != nil {
		return err
	}
	result, err := read(display, 4)
	if err == nil && !bytes.Equal(result, make([]byte, 4)) {
		err = errors.New("the server requires a password")
	}
	return err
}
