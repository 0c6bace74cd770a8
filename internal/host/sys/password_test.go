//go:build linux

package sys_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// helper replaces unix_chkpwd. It accepts "secret" for ada and ben, and reports ben's account as expired.
const helper = `#!/bin/sh
case "$2" in
nonull) [ "$(tr -d '\0')" = secret ] && { [ "$1" = ada ] || [ "$1" = ben ]; } || exit 7 ;;
chkexpiry) [ "$1" = ada ] || exit 13 ;;
esac
`

func TestAPasswordIsCheckedByTheHelperOfPAM(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "unix_chkpwd"), []byte(helper), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	for _, tc := range []struct {
		name, password string
		want           error
	}{
		{"ada", "secret", nil},
		{"ada", "wrong", sys.ErrPassword},
		{"ada", "", sys.ErrPassword},
		{"ben", "secret", sys.ErrPassword},
		{"", "secret", sys.ErrPassword},
		{"ada", "secret\x00x", sys.ErrPassword},
	} {
		if err := sys.CheckPassword(t.Context(), tc.name, tc.password); !errors.Is(err, tc.want) {
			t.Errorf("%s with %q: got %v, want %v", tc.name, tc.password, err, tc.want)
		}
	}
	t.Setenv("PATH", t.TempDir())
	if err := sys.CheckPassword(t.Context(), "ada", "secret"); !errors.Is(err, sys.ErrNoProgram) {
		t.Errorf("without the helper: %v", err)
	}
}

func TestTheRealHelperRefusesAWrongPassword(t *testing.T) {
	if _, err := exec.LookPath("unix_chkpwd"); err != nil || !testutil.Privileged() {
		t.Skip("needs root and unix_chkpwd")
	}
	if err := sys.CheckPassword(t.Context(), "root", "surely not the password"); !errors.Is(err, sys.ErrPassword) {
		t.Errorf("got %v", err)
	}
}
