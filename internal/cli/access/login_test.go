package access

import (
	"slices"
	"strings"
	"testing"
)

func TestFingerprintAcceptsOpenSSLFormat(t *testing.T) {
	const digits = "0123456789ABCDEF0123456789ABCDEF0123456789ABCDEF0123456789ABCDEF"
	var colons []string
	for pair := range slices.Chunk([]byte(digits), 2) {
		colons = append(colons, string(pair))
	}
	full := strings.Join(colons, ":")
	for text, want := range map[string]string{
		digits: digits, strings.ToLower(digits): digits, full: digits, "sha256 Fingerprint=" + full: digits,
		" SHA256 Fingerprint=" + strings.ToLower(full) + "\n": digits,
		"": "", "AB:CD": "", "sha1 Fingerprint=" + full[:59]: "", "x" + digits[1:]: "",
	} {
		if got := fingerprint(text); got != want {
			t.Errorf("%q is read as %q", text, got)
		}
	}
}
