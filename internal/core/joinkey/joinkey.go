// Package joinkey is the text form of the key that admits a node to a cluster. It neither issues nor verifies keys.
package joinkey

import (
	"encoding/base64"
	"encoding/json"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
)

// Key is the join key that a user copies from a member to the joining machine: the members' addresses, the CA to trust,
// and a single-use secret.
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

// pasted matches a key without white space, in quotes or in a plain join command. Other commands do not match, because
// their options would be lost, such as joining as a witness (a node that only votes).
var pasted = regexp.MustCompile(
	"^(?:echo|sauhclusterjoin)?[\"'`]*" + prefix + "([^\"'`.|]*)[\"'`.]*(?:[|]sauhclusterjoin-)?$")

// Parse is the inverse of [Key.Encode]. It also accepts a key that is wrapped, quoted or in a plain join command.
func Parse(s string) (Key, error) {
	s = strings.Join(strings.Fields(textfile.PlainSpaces(s)), "")
	bad := func(why string) error {
		return textfile.Explain([]byte(s), model.Invalidf("key", "invalid join key: %s; copy exactly the key from a "+
			"cluster member (`sauh cluster key`, or Nodes > Add node in the web UI)", why))
	}
	found := pasted.FindStringSubmatch(s)
	switch {
	case !strings.Contains(s, prefix):
		return Key{}, bad("it does not start with " + prefix)
	case found == nil:
		return Key{}, bad("there is other text around it")
	}
	var k Key
	data, err := base64.RawURLEncoding.DecodeString(found[1])
	if err != nil || json.Unmarshal(data, &k) != nil || k.ID == "" || k.Secret == "" || len(k.Addresses) == 0 {
		return Key{}, bad("it is incomplete, altered or followed by other text")
	}
	return k, nil
}
