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

// ErrPassword is the end of a client that does not know the password.
var ErrPassword = errors.New("wrong password")

// PasswordSize is how many characters of a password count in RFB.
const PasswordSize = 8

const (
	greeting      = "RFB 003.008\n"
	challengeSize = 16
)

// Kinds of login.
const (
	byNothing  = 1
	byPassword = 2
)

// ServeDisplay has an RFB client log in with the password. After that it expects what a display says after [AskDisplay].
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
	answer, err := read(client, challengeSize)
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(answer, encrypt(password, challenge)) == 0 {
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

// greet gives the last digit of the version that the client chooses, which is 3, 7 or 8.
func greet(client io.ReadWriter) (version byte, err error) {
	if _, err := io.WriteString(client, greeting); err != nil {
		return 0, err
	}
	said, err := read(client, len(greeting))
	if err != nil {
		return 0, err
	}
	if !bytes.HasPrefix(said, []byte("RFB 003.")) {
		return 0, fmt.Errorf("the client sent %q, which is not an RFB protocol version", said)
	}
	return said[len(said)-2] - '0', nil
}

// offer has the client choose the password, the one kind of login there is. Before version 3.7 it had no choice.
func offer(client io.ReadWriter, version byte) error {
	if version < 7 {
		_, err := client.Write([]byte{0, 0, 0, byPassword})
		return err
	}
	if _, err := client.Write([]byte{1, byPassword}); err != nil {
		return err
	}
	chosen, err := read(client, 1)
	if err == nil && chosen[0] != byPassword {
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

// encrypt is how a client shows that it knows the password: by DES, with a key of its first characters, the bits of each in reverse.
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

// AskDisplay begins with a display that asks for no password, as QEMU's does.
func AskDisplay(display io.ReadWriter) error {
	said, err := read(display, len(greeting))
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
	if string(said) != greeting || !bytes.Contains(kinds, []byte{byNothing}) {
		return fmt.Errorf("unsupported display server (version %q, security types %v)", said, kinds)
	}
	if _, err := display.Write([]byte{byNothing}); err != nil {
		return err
	}
	result, err := read(display, 4)
	if err == nil && !bytes.Equal(result, make([]byte, 4)) {
		err = errors.New("the server requires a password")
	}
	return err
}
