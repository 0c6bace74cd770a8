package fencing

import (
	"crypto/rand"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
)

// HeartbeatKey is the store key of the secret from which the heartbeats' HMAC key is derived. It exists once a node has
// been removed.
const HeartbeatKey = "heartbeat-key"

// NewHeartbeatKey returns the store write that replaces the heartbeats' secret with a random one.
func NewHeartbeatKey() model.KeyChange {
	return model.KeyChange{Key: HeartbeatKey, Value: []byte(rand.Text())}
}

// secret returns the secret from which the heartbeats' HMAC key is derived, or nil. Until a node is removed, the secret
// is the CA's private key.
func (b *Heartbeats) secret() []byte {
	snap := b.Cache.Snapshot()
	kv, replaced := snap.Get(HeartbeatKey)
	if !replaced {
		kv, _ = snap.Get(state.CAKeyKey)
	}
	return kv.Value
}
