package console

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

// scriptedPeer sends fixed input and records what it receives.
type scriptedPeer struct {
	io.Reader
	received bytes.Buffer
}

func (t *scriptedPeer) Write(p []byte) (int, error) { return t.received.Write(p) }

func scripted(parts ...string) *scriptedPeer {
	return &scriptedPeer{Reader: strings.NewReader(strings.Join(parts, ""))}
}

// OpenSSL gives the same for DES with the key 0e86ceceeef64e26.
func TestChallengeResponseMatchesClients(t *testing.T) {
	challenge, err := hex.DecodeString("000102030405060708090a0b0c0d0e0f")
	if err != nil {
		t.Fatal(err)
	}
	const want = "b866924125c8eebb9debc1db61c538e2"
	for _, password := range []string{"password", "password with characters after the eighth"} {
		if got := hex.EncodeToString(encrypt(password, challenge)); got != want {
			t.Errorf("%s: got %s, want %s", password, got, want)
		}
	}
}

// view logs in as an RFB 3.x viewer, and returns the security result.
func view(conn net.Conn, version byte, password string) (result []byte, err error) {
	defer conn.Close()
	if _, err := read(conn, len(greeting)); err != nil {
		return nil, err
	}
	if _, err := fmt.Fprintf(conn, "RFB 003.00%c\n", version); err != nil {
		return nil, err
	}
	if version == '3' {
		if kind, err := read(conn, 4); err != nil || kind[3] != securityVNCAuth {
			return nil, fmt.Errorf("offered %v, %w", kind, err)
		}
	} else {
		if kinds, err := read(conn, 2); err != nil || kinds[0] != 1 || kinds[1] != securityVNCAuth {
			return nil, fmt.Errorf("offered %v, %w", kinds, err)
		}
		if _, err := conn.Write([]byte{securityVNCAuth}); err != nil {
			return nil, err
		}
	}
	challenge, err := read(conn, challengeSize)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(encrypt(password, challenge)); err != nil {
		return nil, err
	}
	return io.ReadAll(conn)
}

func TestPasswordLoginForEachRFBVersion(t *testing.T) {
	for _, tc := range []struct {
		version            byte
		password, received string
		end                error
	}{
		{'3', "s3cret..", "\x00\x00\x00\x00", nil},
		{'7', "s3cret..", "\x00\x00\x00\x00", nil},
		{'8', "s3cret..", "\x00\x00\x00\x00", nil},
		{'7', "another", "\x00\x00\x00\x01", ErrPassword},
		{'8', "another", "\x00\x00\x00\x01\x00\x00\x00\x0ewrong password", ErrPassword},
	} {
		near, far := net.Pipe()
		served := make(chan error, 1)
		go func() {
			served <- ServeDisplay(near, "s3cret..")
			near.Close()
		}()
		received, err := view(far, tc.version, tc.password)
		if string(received) != tc.received || err != nil {
			t.Errorf("version 3.%c with %s receives %q, %v; want %q", tc.version, tc.password, received, err,
				tc.received)
		}
		if err := <-served; !errors.Is(err, tc.end) {
			t.Errorf("version 3.%c with %s ends with %v, want %v", tc.version, tc.password, err, tc.end)
		}
	}
}

func TestProtocolViolationsAreRejected(t *testing.T) {
	for data, want := range map[string]string{
		"":                                   "EOF",
		"GET / HTTP/1.1\r\n":                 `the client sent "GET / HTTP/1", which is not an RFB protocol version`,
		"RFB 003.008\n\x01":                  "the client chose security type 1, which was not offered",
		"RFB 003.008\n\x020123456789abcdef":  "wrong password",
		"RFB 003.008\n\x02short of an answe": "wrong password",
		"RFB 003.008\n\x02short":             "unexpected EOF",
	} {
		if err := ServeDisplay(scripted(data), "s3cret.."); err == nil || err.Error() != want {
			t.Errorf("%q: got %v, want %s", data, err, want)
		}
	}
}

func TestConnectDisplayWithoutPassword(t *testing.T) {
	display := scripted(greeting, "\x02\x13\x01", "\x00\x00\x00\x00", "what it shows")
	if err := ConnectDisplay(display); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(display); string(rest) != "what it shows" || err != nil {
		t.Errorf("the next read returned %q, %v", rest, err)
	}
	if got := display.received.String(); got != greeting+"\x01" {
		t.Errorf("the server received %q", got)
	}
	for data, want := range map[string]string{
		greeting: "EOF",
		greeting +
			"\x01\x02": `unsupported display server (version "RFB 003.008\n", security types [2])`,
		"RFB 004.000\n\x01\x01": `unsupported display server (version "RFB 004.000\n", ` +
			`security types [1])`,
		greeting + "\x01\x01\x00\x00\x00\x01": "the server requires a password",
	} {
		if err := ConnectDisplay(scripted(data)); err == nil || err.Error() != want {
			t.Errorf("%q: got %v, want %s", data, err, want)
		}
	}
}

const login = "joe@pve:s3cret..:PVEVNC:12345678::c2ln"

func TestTerminalDecodesInput(t *testing.T) {
	client := scripted(login+"\n", "1:80:24:", "1:-1:-1:", "0:3:ls\r", "2", "0:0:", "0:5:0:1:2", "2", "0:2:é",
		"0:4:rest")
	client.Reader = iotest.OneByteReader(client.Reader) // simulate maximal fragmentation
	var sizes [][2]uint16
	keys, err := ServeTerminal(client, login, func(columns, rows uint16) {
		sizes = append(sizes, [2]uint16{columns, rows})
	})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(keys); string(got) != "ls\r0:1:2érest" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	if want := [][2]uint16{{80, 24}}; !slices.Equal(sizes, want) {
		t.Errorf("the window sizes are %v, want %v", sizes, want)
	}
	if got := client.received.String(); got != "OK" {
		t.Errorf("the client received %q", got)
	}
}

func TestTerminalRejectsWrongLogin(t *testing.T) {
	for _, data := range []string{
		"\n", login[:len(login)-1] + "\n", "x" + login + "\n", login + "\r\n", strings.Repeat("x", 1<<20),
	} {
		client := scripted(data)
		if _, err := ServeTerminal(client, login, nil); !errors.Is(err, ErrLogin) || client.received.Len() > 0 {
			t.Errorf("%.50q: %v, heard %q", data, err, client.received.String())
		}
	}
}

func TestTerminalFailsOnInvalidMessage(t *testing.T) {
	for data, want := range map[string]string{
		"ls\r":   `invalid terminal message prefix "ls"`,
		"3:1:x":  `unknown terminal message type '3'`,
		"0:-1:x": `invalid number in terminal message: strconv.ParseUint: parsing "-1": invalid syntax`,
		"0:99999999999:x": `invalid number in terminal message: strconv.ParseUint: parsing "99999999999": ` +
			`value out of range`,
		"0:1":               `invalid number in terminal message: EOF`,
		"1:80:":             "truncated terminal message: EOF",
		"0:" + zeros + ":x": `invalid number in terminal message: bufio: buffer full`,
	} {
		keys, err := ServeTerminal(scripted(login+"\n", data), login, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(keys); len(got) > 0 || err == nil || err.Error() != want {
			t.Errorf("%.20q: got %q, %v; want %s", data, got, err, want)
		}
	}
}

var zeros = strings.Repeat("0", 5000)

func FuzzTerminal(f *testing.F) {
	for _, s := range []string{
		"0:3:ls\r", "1:80:24:", "2", "0:0:", "0:2147483647:x", "0:2147483648:", "22220:1:x1:1:1:", ":", "0::",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		whole, err := ServeTerminal(scripted(login, "\n", string(data)), login, nil)
		if err != nil {
			t.Fatal(err)
		}
		client := scripted(login, "\n", string(data))
		client.Reader = iotest.OneByteReader(client.Reader)
		parts, err := ServeTerminal(client, login, nil)
		if err != nil {
			t.Fatal(err)
		}
		typed, err1 := io.ReadAll(whole)
		again, err2 := io.ReadAll(parts)
		if !bytes.Equal(typed, again) || (err1 == nil) != (err2 == nil) || len(typed) > len(data) {
			t.Errorf("%q gives %q, %v, and in fragments %q, %v", data, typed, err1, again, err2)
		}
		// Arbitrary input arrives unchanged.
		sent := fmt.Sprintf("%s\n20:%d:%s1:1:1:", login, len(data), data)
		if keys, err := ServeTerminal(scripted(sent), login, nil); err != nil {
			t.Fatal(err)
		} else if got, err := io.ReadAll(keys); !bytes.Equal(got, data) || err != nil {
			t.Errorf("typed %q, got %q, %v", data, got, err)
		}
	})
}

func FuzzDisplay(f *testing.F) {
	f.Add([]byte(greeting + "\x020123456789abcdef"))
	f.Add([]byte("RFB 003.003\n0123456789abcdef"))
	f.Add([]byte(greeting + "\x01\x01\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := ServeDisplay(scripted(string(data)), "s3cret.."); err == nil {
			t.Errorf("%q was accepted", data) // a guess is right once in 2^128
		}
		_ = ConnectDisplay(scripted(string(data)))
	})
}
