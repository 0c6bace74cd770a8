package access_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/access"
)

func TestSPICETicketIsBoundToGuestAndExpires(t *testing.T) {
	now := time.Unix(1767323045, 0)
	keys := access.Keys{}.Rotate(now, []byte(strings.Repeat("a", access.KeySize)))
	others := access.Keys{}.Rotate(now, []byte(strings.Repeat("b", access.KeySize)))
	want := access.SPICETarget{Node: "Node-2", VMID: 102, Session: "abc"}
	ticket := keys.SPICETicket(want, now)
	got, err := keys.VerifySPICE(strings.ToLower(ticket), now.Add(access.SPICELifetime-time.Second))
	if err != nil || got != want {
		t.Errorf("%s leads to %+v, %v; want %+v", ticket, got, err, want)
	}
	for why, bad := range map[string]string{
		"expired":         keys.SPICETicket(want, now.Add(-access.SPICELifetime)),
		"another cluster": others.SPICETicket(want, now),
		"another guest":   strings.Replace(ticket, ".102.", ".103.", 1),
		"another session": strings.Replace(ticket, ".abc.", ".abd.", 1),
		"truncated":       ticket[:len(ticket)-2],
		"empty":           "",
	} {
		if _, err := keys.VerifySPICE(bad, now); !errors.Is(err, access.ErrTicket) {
			t.Errorf("%s: %v, want %v", why, err, access.ErrTicket)
		}
	}
}
