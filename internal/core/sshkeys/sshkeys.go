// Package sshkeys validates the public SSH keys that cloud-init installs in a guest.
//
// Users paste private keys by mistake, so no error of this package contains any part of its input. Start reading at
// [Clean].
package sshkeys

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/core/textfile"
)

// ErrPrivate is the error for text that contains a private key.
var ErrPrivate = errors.New("this is a private key, which must stay on your computer; use the public key, " +
	"such as ~/.ssh/id_ed25519.pub, or print it with 'ssh-keygen -y -f FILE'")

var (
	// private matches the armor of PEM, OpenSSH and ssh.com keys, PuTTY's fields, and the start of OpenSSH's payload.
	private = regexp.MustCompile(`(BEGIN|END)[A-Z0-9 +]*PRIVATE[ +]KEY|SSH PRIVATE KEY FILE|` +
		`PuTTY-User-Key-File|Private-(Lines|MAC):|b3BlbnNzaC1rZXktdjE`)
	// keyFields matches a key's type and payload. The payload starts with the length of the type's name.
	keyFields = regexp.MustCompile(`(?:^|[ \t])(\S+)[ \t]+(AAAA[A-Za-z0-9+/]+=*)(?:[ \t]|$)`)
)

// HasPrivate reports whether text contains a private key, also if it is percent-encoded or UTF-16.
func HasPrivate(text string) bool {
	decode := strings.NewReplacer("%2520", " ", "%20", " ", "%3A", ":", "%00", "", "\x00", "")
	return private.MatchString(textfile.PlainSpaces(decode.Replace(text)))
}

// Clean checks text in the format of authorized_keys, and returns it as UTF-8 with LF line ends and plain spaces.
// Comments and blank lines are kept, so that clean text is returned unchanged.
func Clean(text string) (string, error) {
	if HasPrivate(text) {
		return "", ErrPrivate
	}
	data, err := textfile.Decode([]byte(text))
	if err != nil {
		return "", err
	}
	text = textfile.PlainSpaces(string(data))
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		if why := problem(line); why != "" {
			return "", fmt.Errorf("SSH public key validation error: line %d %s", i+1, why)
		}
	}
	return text, nil
}

// Encode percent-encodes text as the guest option sshkeys stores it.
func Encode(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "+", "%20") }

// problem says why OpenSSH would not accept a line, or returns "".
func problem(line string) string {
	_, comment, options, _, err := ssh.ParseAuthorizedKey([]byte(line))
	fields := keyFields.FindStringSubmatchIndex(line)
	syntax := line
	if fields != nil {
		syntax = line[:fields[5]]
	}
	lookalike := textfile.Lookalike(syntax)
	switch {
	case err == nil && isKey(comment):
		return "contains two keys; put each key on its own line"
	case err == nil && !knownOptions(options):
		return "has text before the key type that is not an option of authorized_keys; remove it"
	case err == nil, fields != nil && isOtherType(line[fields[2]:fields[3]], line[fields[4]:fields[5]]):
		return ""
	case strings.Contains(line, "BEGIN SSH2 PUBLIC KEY"):
		return "starts a key in the format of PuTTY and RFC 4716; convert it with 'ssh-keygen -i -f FILE'"
	case strings.Contains(line, "-BEGIN "):
		return "starts a PEM block; convert a public key with 'ssh-keygen -i -m PKCS8 -f FILE'"
	case strings.Contains(line, "%20AAAA"):
		return "is percent-encoded twice; encode the keys once, or pass an unencoded file to --sshkeys"
	case lookalike != "":
		return "contains " + lookalike
	case fields != nil:
		return "is a damaged or incomplete key; copy the whole key again, without line breaks or quotes around it"
	}
	return "is not a public key; use one key per line, such as the content of ~/.ssh/id_ed25519.pub"
}

func isKey(text string) bool {
	m := keyFields.FindStringSubmatch(text)
	if m == nil {
		return false
	}
	blob, _ := base64.StdEncoding.DecodeString(m[2]) // an invalid payload is no key
	_, err := ssh.ParsePublicKey(blob)
	return err == nil
}

// isOtherType reports whether a key is well-formed and has a type that OpenSSH accepts but package ssh does not.
func isOtherType(name, payload string) bool {
	blob, err := base64.StdEncoding.DecodeString(payload)
	if err != nil {
		return false
	}
	key, err := ssh.ParsePublicKey(blob)
	if err == nil { // OpenSSH takes the name of a signature algorithm for its key type
		plain := strings.NewReplacer("rsa-sha2-256", ssh.KeyAlgoRSA, "rsa-sha2-512", ssh.KeyAlgoRSA, "webauthn-", "")
		return name != key.Type() && plain.Replace(name) == key.Type()
	}
	var head struct {
		Type  string
		Field []byte
		Rest  []byte `ssh:"rest"`
	}
	return strings.Contains(err.Error(), "unknown key algorithm") && strings.HasSuffix(name, "@openssh.com") &&
		ssh.Unmarshal(blob, &head) == nil && head.Type == name
}

// knownOptions reports whether all options are in sshd(8), which ignores a key with any other.
func knownOptions(options []string) bool {
	const known = " agent-forwarding cert-authority command environment expiry-time from permitlisten permitopen " +
		"port-forwarding principals pty restrict touch-required tunnel user-rc verify-required x11-forwarding "
	for _, option := range options {
		name, _, _ := strings.Cut(strings.ToLower(option), "=")
		if !strings.Contains(known, " "+strings.TrimPrefix(name, "no-")+" ") {
			return false
		}
	}
	return true
}
