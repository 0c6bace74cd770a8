package state

import (
	"crypto/rand"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// TicketKeysKey holds the keys that sign tickets.
const TicketKeysKey = model.ConfigPrefix + "priv/authkey.key"

// NewTicketKeys returns a value for TicketKeysKey under which no existing ticket is valid.
func NewTicketKeys(now time.Time) []byte {
	secret := make([]byte, access.KeySize)
	_, _ = rand.Read(secret) // never fails
	return access.Keys{}.Rotate(now, secret).Print()
}
