package membership

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// joinSecret is the stored part of a join key. It has only a hash of the secret.
type joinSecret struct {
	Hash    string `json:"hash"` // SHA-256 of the secret, hexadecimal
	Expires int64  `json:"expires"`
	By      string `json:"by"`
}

func newSecret() (secret string, stored joinSecret) {
	b := make([]byte, 24)
	_, _ = rand.Read(b) // crypto/rand never fails on Linux
	secret = base64.RawURLEncoding.EncodeToString(b)
	return secret, joinSecret{Hash: hashSecret(secret)}
}

func hashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

func (s joinSecret) matches(secret string) bool {
	return subtle.ConstantTimeCompare([]byte(s.Hash), []byte(hashSecret(secret))) == 1
}

// maxClockDifference is the largest clock offset allowed for a joining node. Larger ones make logs and certificate
// dates misleading; leases do not depend on the wall clock.
const maxClockDifference = 2 * time.Second

// JoinRequest is a node's request to become a member.
type JoinRequest struct {
	ID     string     `json:"id"`
	Secret string     `json:"secret"`
	Node   model.Node `json:"node"`
	CSR    string     `json:"csr"`  // PEM
	Time   int64      `json:"time"` // Unix nanoseconds, read just before sending
}

// JoinReply has everything that a node needs to start its member of the store (the cluster's etcd).
type JoinReply struct {
	Cluster model.Cluster       `json:"cluster"`
	Node    model.Node          `json:"node"`
	CA      string              `json:"ca"`      // PEM
	Cert    string              `json:"cert"`    // PEM
	Initial map[string][]string `json:"initial"` // the store's members; a node without a vote is not among them
}
