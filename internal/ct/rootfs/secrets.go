package rootfs

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
)

// Secrets are root's credentials in a new container.
type Secrets struct {
	// OSType is detected if it is empty.
	OSType string
	// Password is plain text or a crypt(3) hash. Without one, root cannot log in with a password.
	Password string
	// SSHKeys are public keys in the format of authorized_keys, one per line.
	SSHKeys string
}

// maxPassword is the limit of libxcrypt, in bytes.
const maxPassword = 511

// Validate returns model.ErrInvalid for what [Initialize] would refuse. The error contains no secret.
func (s Secrets) Validate() error {
	if len(s.Password) > maxPassword || strings.ContainsAny(s.Password, "\x00\r\n") {
		return model.Invalidf("password", "must be a single line of at most %d bytes", maxPassword)
	}
	for i, line := range lines(s.SSHKeys) {
		if keyword(line) == "" {
			continue
		}
		if _, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line)); err != nil {
			return model.Invalidf("ssh-public-keys", "line %d is not an OpenSSH public key; "+
				"use the content of a file such as ~/.ssh/id_ed25519.pub", i+1)
		}
	}
	return nil
}

// Initialize prepares a newly unpacked template: it sets root's password, adds the SSH keys and calls [ResetIdentity].
// For the type Unmanaged, it only sets the credentials that were given.
func Initialize(root *os.File, s Secrets) error {
	if err := s.Validate(); err != nil {
		return err
	}
	t := tree{inroot.New(root)}
	isManaged := cmp.Or(s.OSType, t.osType(t.osRelease())) != Unmanaged
	if s.Password != "" || isManaged && t.Exists("/etc/shadow") {
		if err := t.setPassword(s.Password); err != nil {
			return fmt.Errorf("set the container's root password: %w", err)
		}
	}
	if err := t.addKeys(s.SSHKeys); err != nil {
		return fmt.Errorf("add the container's SSH keys: %w", err)
	}
	if !isManaged {
		return nil
	}
	if err := t.enableServices(); err != nil {
		return fmt.Errorf("enable the container's services: %w", err)
	}
	return ResetIdentity(root)
}

// enableServices turns on the login prompts and Alpine's network, which some templates have turned off.
func (t tree) enableServices() error {
	const gettys, networking = "getty.target", "/etc/init.d/networking"
	switch {
	case t.masked(gettys):
		return t.remove(unitDir + gettys)
	case t.Exists("/etc/alpine-release") && t.Exists(networking) && !t.lexists(defaultRunlevel+"networking"):
		return t.Symlink(networking, "/etc/runlevels/boot/networking")
	}
	return nil
}

// setPassword disables the template's password if password is empty.
func (t tree) setPassword(password string) error {
	hash := password
	if password == "" {
		hash = "*"
	} else if !isHash(password) {
		hash = crypt.SHA512(password, crypt.Salt(randomBytes(crypt.MaxSalt)))
	}
	today := strconv.FormatInt(time.Now().Unix()/(24*60*60), 10)
	if err := t.edit("/etc/shadow", 0o600, withRoot("root:*:0:0:99999:7:::", hash, today)); err != nil {
		return err
	}
	return t.edit("/etc/passwd", 0o644, withRoot("root:x:0:0:root:/root:/bin/sh", "x"))
}

// isHash also accepts yescrypt, the default of Debian and Ubuntu.
func isHash(password string) bool {
	isYescrypt := strings.HasPrefix(password, "$y$") && strings.Count(password, "$") == 4
	return (crypt.IsHash(password) || isYescrypt) && !strings.ContainsAny(password, ": ")
}

// withRoot sets the fields that follow the name in root's entry. fallback is the entry for a file that has none.
func withRoot(fallback string, values ...string) func([]string) []string {
	return func(entries []string) []string {
		i := slices.IndexFunc(entries, func(line string) bool { return strings.HasPrefix(line, "root:") })
		if i < 0 {
			entries, i = slices.Insert(entries, 0, fallback), 0
		}
		fields := strings.SplitN(entries[i], ":", len(values)+2)
		copy(fields[1:], values)
		entries[i] = strings.Join(fields, ":")
		return entries
	}
}

func (t tree) addKeys(text string) error {
	keys := slices.DeleteFunc(lines(strings.ReplaceAll(text, "\r\n", "\n")),
		func(line string) bool { return keyword(line) == "" })
	if len(keys) == 0 {
		return nil
	}
	dir, err := t.MakeDir("/root/.ssh", 0o700)
	if err != nil {
		return err
	}
	dir.Close()
	return t.edit("/root/.ssh/authorized_keys", 0o600, func(old []string) []string { return withBlock(old, keys, nil) })
}
