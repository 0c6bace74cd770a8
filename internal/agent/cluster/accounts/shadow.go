package accounts

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
	"strings"
	"sync"
)

// ShadowFile holds the passwords of the pam realm.
const ShadowFile = "/etc/shadow"

// Shadow detects password changes of a node's system users. It is safe for concurrent use.
type Shadow struct {
	Path string

	mu      sync.Mutex
	info    os.FileInfo
	digests map[string]string
}

// Digests returns a value for each user ID that changes with the password and the expiry of the account. It reveals
// nothing about the password, because the hashed text includes the salt. The map is nil if the file has never been
// readable, and must not be changed.
func (s *Shadow) Digests() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	info, err := os.Stat(s.Path)
	if err != nil || s.info != nil && os.SameFile(info, s.info) && info.ModTime().Equal(s.info.ModTime()) &&
		info.Size() == s.info.Size() {
		return s.digests
	}
	data, err := os.ReadFile(s.Path)
	if err != nil || len(data) == 0 { // an editor may have just truncated it
		return s.digests
	}
	s.info, s.digests = info, map[string]string{}
	for line := range strings.Lines(string(data)) {
		const name, hash, expiry = 0, 1, 7
		if f := strings.Split(line, ":"); len(f) > expiry {
			sum := sha256.Sum256([]byte(f[hash] + ":" + f[expiry]))
			s.digests[f[name]+"@pam"] = hex.EncodeToString(sum[:8])
		}
	}
	return s.digests
}
