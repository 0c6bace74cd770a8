package command

import (
	"strings"
	"testing"
)

func TestLongSecretIsRejectedNotTruncated(t *testing.T) {
	long := func() *Env { return &Env{Stdin: strings.NewReader(strings.Repeat("x", 5000))} }
	if _, err := long().ReadSecret("password"); err == nil || !strings.Contains(err.Error(), "longer than 4 KiB") {
		t.Errorf("ReadSecret: %v", err)
	}
	if _, err := long().ReadPassword("sauh"); err == nil || !strings.Contains(err.Error(), "longer than 1024 bytes") {
		t.Errorf("ReadPassword: %v", err)
	}
}
