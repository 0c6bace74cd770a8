package pveconf

import (
	"bytes"

	"sauh.dev/sauh/internal/core/crypt"
)

// GuestDigest is the [Digest] of a guest's file without cloud-init passwords that are not hashed, as those of Windows
// guests. A user who may view the guest sees all the rest, and could otherwise test guesses against the digest.
func GuestDigest(file []byte) string {
	const key = "cipassword:"
	var public []byte
	for line := range bytes.Lines(file) {
		if value, ok := bytes.CutPrefix(line, []byte(key)); ok && !crypt.IsHash(string(bytes.TrimSpace(value))) {
			line = []byte(key + "\n")
		}
		public = append(public, line...)
	}
	return Digest(public)
}
