package access

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"

	"golang.org/x/crypto/argon2"
)

const (
	// SaltSize is the length of a password's salt in bytes.
	SaltSize = 16
	// MinPassword and MaxPassword bound a new password, in bytes.
	MinPassword, MaxPassword = 8, 64
)

// argon holds the Argon2 cost parameters.
type argon struct {
	memory, time uint32 // KiB, passes
	lanes        uint8
}

// defaultCost is OWASP's recommendation for shared machines: 19 MiB and two passes. Each hash records its parameters,
// so they can be raised.
func defaultCost() argon { return argon{memory: 19 << 10, time: 2, lanes: 1} }

func (a argon) hash(password string, salt []byte) []byte {
	return argon2.IDKey([]byte(password), salt, a.time, a.memory, a.lanes, 32)
}

// HashPassword returns the argon2id hash of a password, including its salt and parameters. salt is SaltSize random
// bytes.
func HashPassword(password string, salt []byte) string {
	a, b64 := defaultCost(), base64.RawStdEncoding
	return fmt.Sprintf("$argon2id$v=%d$m=%d,t=%d,p=%d$%s$%s", argon2.Version, a.memory, a.time, a.lanes,
		b64.EncodeToString(salt), b64.EncodeToString(a.hash(password, salt)))
}

// VerifyPassword reports whether hash matches the password. Hashes of other kinds, such as Proxmox VE's, never match.
// An empty hash, for a user without a password, takes as long as a real one.
func VerifyPassword(hash, password string) bool {
	a, salt, want, ok := parseHash(hash)
	if !ok {
		a, salt, want = defaultCost(), make([]byte, SaltSize), nil
	}
	return subtle.ConstantTimeCompare(a.hash(password, salt), want) == 1
}

func parseHash(hash string) (a argon, salt, sum []byte, ok bool) {
	var version int
	parts := strings.Split(hash, "$")
	if len(parts) != 6 || parts[1] != "argon2id" {
		return a, nil, nil, false
	}
	if _, err := fmt.Sscanf(parts[2], "v=%d", &version); err != nil || version != argon2.Version {
		return a, nil, nil, false
	}
	if _, err := fmt.Sscanf(parts[3], "m=%d,t=%d,p=%d", &a.memory, &a.time, &a.lanes); err != nil {
		return a, nil, nil, false
	}
	salt, err := base64.RawStdEncoding.DecodeString(parts[4])
	sum, err2 := base64.RawStdEncoding.DecodeString(parts[5])
	// An imported file must not make this process exhaust its memory.
	sane := a.time > 0 && a.time <= 16 && a.lanes > 0 && a.memory <= 1<<20
	return a, salt, sum, err == nil && err2 == nil && len(sum) == 32 && sane
}

// TokenSecret formats 16 random bytes as a UUID, the form that clients accept.
func TokenSecret(random [16]byte) string {
	random[6], random[8] = random[6]&0x0f|0x40, random[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", random[:4], random[4:6], random[6:8], random[8:10], random[10:])
}

const hashPrefix = "sha256:"

// HashToken returns the stored form of a token's secret. Its 122 random bits cannot be guessed, so a fast hash
// suffices.
func HashToken(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hashPrefix + hex.EncodeToString(sum[:])
}

// VerifyToken reports whether stored matches secret. Files from Proxmox VE store the plain secret.
func VerifyToken(stored, secret string) bool {
	if stored == "" {
		return false
	}
	if !strings.HasPrefix(stored, hashPrefix) {
		stored = HashToken(stored)
	}
	return subtle.ConstantTimeCompare([]byte(stored), []byte(HashToken(secret))) == 1
}

// Secrets maps names to hashes: passwords in priv/shadow.cfg ("name:hash:", without the realm pve), or tokens in
// priv/token.cfg ("name@realm!token hash").
type Secrets map[string]string

// ParseSecrets reads either file; separator is ":" or " ".
func ParseSecrets(text []byte, separator string) Secrets {
	out := Secrets{}
	for l := range strings.Lines(string(text)) {
		name, hash, ok := strings.Cut(strings.TrimSpace(l), separator)
		if hash = strings.Trim(hash, separator); ok && hash != "" {
			out[name] = hash
		}
	}
	return out
}

// Print writes the file, sorted by name.
func (s Secrets) Print(separator string) []byte {
	var b strings.Builder
	for name, hash := range sorted(s) {
		b.WriteString(name + separator + hash)
		if separator == ":" {
			b.WriteString(separator)
		}
		b.WriteByte('\n')
	}
	return []byte(b.String())
}
