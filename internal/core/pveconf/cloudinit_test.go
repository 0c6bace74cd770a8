package pveconf_test

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

// The cloud-init instance ID depends on these lines, so they must not change between releases.
func TestStoredSSHKeysKeepCommentsAndInvalidLines(t *testing.T) {
	got, err := pveconf.ParseSSHKeys("%EF%BB%BFssh-rsa%20AAAA%0D%0A%0A%23%20laptop%0Ano%C2%A0key")
	if want := []string{"\ufeffssh-rsa AAAA", "# laptop", "no\u00a0key"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
