package pveconf_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestAGuestsDigestDoesNotDependOnAPlainPassword(t *testing.T) {
	file := func(password, cores string) []byte {
		return []byte("cipassword: " + password + "\ncores: " + cores + "\n\n[before]\ncipassword: " + password + "\n")
	}
	digest := pveconf.GuestDigest(file("Secret-1", "1"))
	if digest != pveconf.GuestDigest(file("guess", "1")) {
		t.Error("the digest depends on the password")
	}
	if err := pveconf.CheckDigest(file("Secret-1", "1"), digest); err != nil {
		t.Errorf("an unchanged file: %v", err)
	}
	if pveconf.CheckDigest(file("Secret-1", "2"), digest) == nil {
		t.Error("a changed file passes")
	}
	if hashed := file("$6$salt$hash", "1"); pveconf.GuestDigest(hashed) != pveconf.Digest(hashed) {
		t.Error("a hashed password is left out")
	}
}
