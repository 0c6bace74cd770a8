package fencing

import (
	"crypto/rand"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
)

// HeartbeatKey holds the secret from which the key of the heartbeats is derived, once a node has been removed.
const HeartbeatKey = "heartbeat-key"

// NewHeartbeatKey returns the write that replaces the key of the heartbeats.
func NewHeartbeatKey() model.KeyChange {
	return model.KeyChange{Key: HeartbeatKey, Value: []byte(rand.Text())}
}

// secret returns what the key of the heartbeats is derived from, or nil. That is the CA's key until a node is removed.
func (b *Heartbeats) secret() []byte {
	snap := b.Cache.Snapshot()
	kv, replaced := snap.Get(HeartbeatKey)
	if !replaced {
		kv, _ = snap.Get(state.CAKeyKey)
	}
	return kv.Value
}
