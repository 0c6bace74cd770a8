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

// ErrPassword means that this machine does not take the password, or that the account is locked, expired or not there.
var ErrPassword = errors.New("wrong password, or no such account")

// CheckPassword returns nil if password is that of this machine's user name, in whatever way /etc/shadow has it hashed. The caller is root. It
// asks the helper of pam_unix, so accounts that are kept elsewhere (LDAP say) are not known. Errors: ErrPassword, ErrNoProgram, ctx's.
func CheckPassword(ctx context.Context, name, password string) error {
	if name == "" || strings.ContainsRune(name+password, 0) {
		return ErrPassword
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // a slow hash on a busy machine takes one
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
