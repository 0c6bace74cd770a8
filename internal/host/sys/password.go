//go:build linux

package sys

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"
)

// ErrPassword means that the password is wrong, or that the account is locked, expired or missing.
var ErrPassword = errors.New("wrong password, or no such account")

// CheckPassword checks the password of a local user against /etc/shadow, with any hash format. The caller must be root.
// It uses the helper program of pam_unix, so accounts from other sources, such as LDAP, are unknown. Errors:
// ErrPassword, ErrNoProgram, or that of ctx.
func CheckPassword(ctx context.Context, name, password string) error {
	if name == "" || strings.ContainsRune(name+password, 0) {
		return ErrPassword
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // a slow hash takes a second on a busy machine
	defer cancel()
	for _, step := range []struct{ what, input string }{{"nonull", password + "\x00"}, {"chkexpiry", ""}} {
		cmd := exec.CommandContext(ctx, "unix_chkpwd", name, step.what)
		cmd.Stdin = strings.NewReader(step.input)
		var status *exec.ExitError
		switch err := cmd.Run(); {
		case err == nil:
		case ctx.Err() != nil:
			return fmt.Errorf("check password: %w", context.Cause(ctx))
		case errors.Is(err, exec.ErrNotFound):
			return fmt.Errorf("unix_chkpwd: %w", ErrNoProgram)
		case errors.As(err, &status):
			return ErrPassword
		default:
			return fmt.Errorf("check password: %w", err)
		}
	}
	return nil
}
