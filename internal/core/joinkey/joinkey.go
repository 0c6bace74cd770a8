// Package joinkey is the text form of the key that admits a node to a cluster. It neither issues nor verifies keys.
package joinkey

import (
	"encoding/base64"
	"encoding/json"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
)

// Key is what a person carries from a member to the machine that joins:
// where to ask, whom to trust, and a secret that works once.
type Key struct {
	Cluster     string   `json:"cluster"`
	Fingerprint string   `json:"fingerprint"` // SHA-256 of the cluster CA
	Addresses   []string `json:"addresses"`   // of members, best first
	ID          string   `json:"id"`
	Secret      string   `json:"secret"`
	Expires     int64    `json:"expires"` // Unix seconds
}

const prefix = "sauh1-"

// Encode returns the key as the text that a user copies.
func (k Key) Encode() string {
	data, _ := json.Marshal(k) // strings and numbers cannot fail
	return prefix + base64.RawURLEncoding.EncodeToString(data)
}

// Parse is the inverse of [Key.Encode].
func Parse(s string) (Key, error) {
	var k Key
	bad := model.Invalidf("key", "invalid join key; copy the whole line printed by `sauh cluster key` on a cluster member, starting with %s", prefix)
	s = strings.Trim(strings.Join(strings.Fields(textfile.PlainSpaces(s)), ""), `"'`) // email wraps and quotes it
	bad = textfile.Explain([]byte(s), bad)
	enc, ok := strings.CutPrefix(s, prefix)
	if !ok {
		return k, bad
	}
	data, err := base64.RawURLEncoding.DecodeString(enc)
	if err != nil || json.Unmarshal(data, &k) != nil || k.ID == "" || k.Secret == "" || len(k.Addresses) == 0 {
		return Key{}, bad
	}
	return k, nil
}
