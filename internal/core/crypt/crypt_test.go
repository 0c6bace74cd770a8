package crypt_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/crypt"
)

// The expected hashes come from Debian 12's C library.
func TestHashMatchesCLibrary(t *testing.T) {
	for _, c := range []struct{ password, salt, want string }{
		{
			"secret", "saltstring",
			"$6$saltstring$AIsRs/Ee56G/tC8MEHhvReZTfx8u3rXXMl6eYrjCG9ibix19DxoMBLogdTET5Ukw9Sf7eZTITsuk0Ry5qulYz.",
		},
		{"", "ab", "$6$ab$xnh5Qsr2NdbFw1PgdZie7nLON3gv.S.23iQDBqAzkdoXPtDnVSpludXkM5UWybQO3OI7hBj9wHg9Ow6sUWD60/"},
		{
			"pässwörd", "./aZ09",
			"$6$./aZ09$67Wq174cw6Lh935.OTVEM615P6.X3FmJkE/gzJ2xhraS6/wCj2J717Rp8Cxyeo6tzxq5NQXiPwjYZwwQXKzIH/",
		},
		{
			strings.Repeat("x", 70), "0123456789abcdefZZ",
			"$6$0123456789abcdef$r.WKz9Zdhlwekw/UyTW6q4PAxAW.u5FxW4z3fqHeN9nQyIvCxGuXjJKP5hViHouec.zpNMalGUgH9zznbtuBL/",
		},
	} {
		if got := crypt.SHA512(c.password, c.salt); got != c.want {
			t.Errorf("%q with salt %q:\n got %s\nwant %s", c.password, c.salt, got, c.want)
		}
	}
}

func TestIsHash(t *testing.T) {
	for password, want := range map[string]bool{
		"secret": false, "$6$": false, "$6$salt": false, "$y$j9T$salt$hash": false,
		"$6$salt$hash": true, "$5$salt$hash": true, "$1$salt$hash": true, "$2y$10$hash": true,
		"$6$rounds=9000$salt$hash": true,
	} {
		if got := crypt.IsHash(password); got != want {
			t.Errorf("IsHash(%q) is %t", password, got)
		}
	}
}

func TestSaltIsTruncated(t *testing.T) {
	long := crypt.Salt([]byte(strings.Repeat("\xff", 40)))
	if long != strings.Repeat("z", crypt.MaxSalt) {
		t.Errorf("salt of 40 bytes: %q", long)
	}
}
