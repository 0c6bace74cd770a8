package rootfs

import (
	"os"
	"regexp"
	"slices"

	"sauh.dev/sauh/internal/ct/inroot"
)

// HasSSHServer reports whether OpenSSH's server or Dropbear is installed.
func HasSSHServer(root *os.File) bool {
	programs := []string{"/usr/sbin/sshd", "/usr/bin/sshd", "/sbin/sshd", "/usr/sbin/dropbear", "/usr/bin/dropbear"}
	return slices.ContainsFunc(programs, tree{inroot.New(root)}.Exists)
}

var includesDropIns = regexp.MustCompile(`(?mi)^\s*Include\s+/etc/ssh/sshd_config\.d/\*\.conf`)

// AllowPasswordLogin lets root log in to OpenSSH's server with a password. Dropbear allows that by default.
func AllowPasswordLogin(root *os.File) error {
	const config = "/etc/ssh/sshd_config"
	t := tree{inroot.New(root)}
	if !t.Exists(config) {
		return nil
	}
	// sshd uses the first value of a keyword.
	settings := []string{"PermitRootLogin yes", "PasswordAuthentication yes"}
	if text, _ := t.ReadFile(config, maxFile); includesDropIns.Match(text) {
		return t.set(config+".d/00-sauh-password.conf", settings...)
	}
	return t.edit(config, 0o644, func(old []string) []string { return append(settings, old...) })
}
