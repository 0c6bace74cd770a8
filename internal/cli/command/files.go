package command

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"strings"

	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/core/textfile"
)

// maxTextFile is the API's size limit for a request body and for a configuration file.
const maxTextFile = 512 << 10

// ReadTextFile reads a text file that a flag names, as UTF-8 with LF line ends.
func ReadTextFile(path string) (string, error) {
	if sshkeys.HasPrivate(path) {
		return "", errors.New("expected a file name, but got the text of a private key")
	}
	f, err := os.Open(path) //nolint:gosec // the user's own file
	if err != nil {
		return "", err
	}
	defer f.Close()
	return readText(f, path)
}

// ReadText is [ReadTextFile], but reads standard input if path is "-".
func (env *Env) ReadText(path string) (string, error) {
	if path == "-" {
		return readText(env.Stdin, "standard input")
	}
	return ReadTextFile(path)
}

func readText(from io.Reader, name string) (string, error) {
	data, err := io.ReadAll(io.LimitReader(from, maxTextFile+1))
	if err != nil {
		return "", err
	}
	if len(data) > maxTextFile {
		return "", fmt.Errorf("%s is larger than %d KiB; check that it is the right file", name, maxTextFile>>10)
	}
	if data, err = textfile.Decode(data); err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return string(data), nil
}

// ReadSSHKeys is [ReadPublicKeys] for the guest option sshkeys, and returns that option's value.
func ReadSSHKeys(path string) (string, error) {
	text, err := ReadPublicKeys("--sshkeys", path)
	return sshkeys.Encode(text), err
}

// ReadPublicKeys reads and checks the file of public SSH keys that a flag names. A private key is refused here, so that
// it does not leave this machine.
func ReadPublicKeys(flag, path string) (string, error) {
	if sshkeys.HasPrivate(path) {
		return "", fmt.Errorf("%s: %w", flag, sshkeys.ErrPrivate)
	}
	text, err := ReadTextFile(path)
	if errors.As(err, new(*fs.PathError)) && (strings.Contains(path, " AAAA") || strings.Contains(path, "%20AAAA")) {
		return "", errors.New(flag + " takes a file name, not the key itself; use a file such as ~/.ssh/id_ed25519.pub")
	}
	if err == nil {
		text, err = sshkeys.Clean(text)
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", flag, err)
	}
	return strings.TrimSpace(text), nil
}

// SudoHome returns the home directory of the user who ran sudo, or "". sudo sets SUDO_HOME since version 1.9.16.
func SudoHome(getenv func(string) string) string {
	if home := getenv("SUDO_HOME"); home != "" || getenv("SUDO_USER") == "" {
		return home
	}
	u, err := user.Lookup(getenv("SUDO_USER"))
	if err != nil {
		return ""
	}
	return u.HomeDir
}
