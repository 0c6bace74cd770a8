// Package crypt implements the SHA-512 password hash ("$6$…") of Linux's crypt(3), which a guest's login accepts. It
// generates no random numbers; the caller supplies the salt.
package crypt

import (
	"crypto/sha512"
	"regexp"
	"strings"
)

const (
	// rounds is the default for a hash without "rounds=".
	rounds = 5000
	// MaxSalt is the maximum length of a salt. Further characters are ignored.
	MaxSalt = 16
	// alphabet is crypt's own base 64, lowest bits first.
	alphabet = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
)

// hashed matches the values that Proxmox VE treats as already hashed: MD5, SHA-256, SHA-512 and bcrypt.
var hashed = regexp.MustCompile(`^\$(?:[156]|2[ay])(\$.+){2}`)

// IsHash reports whether a password is a hash already.
func IsHash(password string) bool { return hashed.MatchString(password) }

// Salt encodes up to MaxSalt random bytes as a salt, one character per byte.
func Salt(random []byte) string {
	var b strings.Builder
	for _, c := range random[:min(len(random), MaxSalt)] {
		b.WriteByte(alphabet[c&63])
	}
	return b.String()
}

// SHA512 hashes a password. The steps are those of "Unix crypt using SHA-256 and SHA-512" by Ulrich Drepper.
func SHA512(password, salt string) string {
	key, s := []byte(password), []byte(salt[:min(len(salt), MaxSalt)])
	sum := begin(key, s)
	p := stretch(repeated(key, len(key)), len(key))
	t := stretch(repeated(s, 16+int(sum[0])), len(s))
	for i := range rounds {
		h := sha512.New()
		first, last := sum, p
		if i%2 == 1 {
			first, last = p, sum
		}
		h.Write(first)
		if i%3 != 0 {
			h.Write(t)
		}
		if i%7 != 0 {
			h.Write(p)
		}
		h.Write(last)
		sum = h.Sum(nil)
	}
	return "$6$" + string(s) + "$" + encode(sum)
}

// begin returns the digest that the rounds start from.
func begin(key, salt []byte) []byte {
	h := sha512.New()
	h.Write(key)
	h.Write(salt)
	h.Write(key)
	alternate := h.Sum(nil)

	h.Reset()
	h.Write(key)
	h.Write(salt)
	h.Write(stretch(alternate, len(key)))
	for n := len(key); n > 0; n >>= 1 {
		if n&1 != 0 {
			h.Write(alternate)
		} else {
			h.Write(key)
		}
	}
	return h.Sum(nil)
}

// repeated returns the digest of n repetitions of text.
func repeated(text []byte, n int) []byte {
	h := sha512.New()
	for range n {
		h.Write(text)
	}
	return h.Sum(nil)
}

// stretch repeats digest until it has n bytes.
func stretch(digest []byte, n int) []byte {
	out := make([]byte, 0, n+len(digest))
	for len(out) < n {
		out = append(out, digest...)
	}
	return out[:n]
}

// encode encodes a digest as triples of bytes 21 apart, rotating each triple one position further.
func encode(sum []byte) string {
	var b strings.Builder
	put := func(w uint, chars int) {
		for range chars {
			b.WriteByte(alphabet[w&63])
			w >>= 6
		}
	}
	for i := range 21 {
		x, y, z := sum[i], sum[i+21], sum[i+42]
		switch i % 3 {
		case 1:
			x, y, z = y, z, x
		case 2:
			x, y, z = z, x, y
		}
		put(uint(x)<<16|uint(y)<<8|uint(z), 4)
	}
	put(uint(sum[63]), 2)
	return b.String()
}
