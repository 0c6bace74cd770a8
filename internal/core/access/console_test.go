package access

import (
	"errors"
	"regexp"
	"testing"
	"time"
)

func TestConsoleTicketIsBoundAndExpires(t *testing.T) {
	now := time.Unix(1767323045, 0)
	keys := Keys(nil).Rotate(now, make([]byte, KeySize))
	joeConsole := Console{User: "joe@pve", Path: "/vms/100", Port: 5900}
	ticket := keys.ConsoleTicket(joeConsole, "s3cret..", now)
	if !regexp.MustCompile(`^s3cret\.\.:PVEVNC:[0-9A-F]{8}::[^:\s]+$`).MatchString(ticket) {
		t.Errorf("it is %s", ticket)
	}
	for _, tc := range []struct {
		why    string
		ticket string
		c      Console
		after  time.Duration
		ok     bool
	}{
		{"at once", ticket, joeConsole, 0, true},
		{"in time", ticket, joeConsole, 39 * time.Second, true},
		{"too late", ticket, joeConsole, 40 * time.Second, false},
		{"of the user's token", ticket, Console{"joe@pve!ci", "/vms/100", 5900}, 0, false},
		{"of another guest", ticket, Console{"joe@pve", "/vms/101", 5900}, 0, false},
		{"of another port", ticket, Console{"joe@pve", "/vms/100", 5901}, 0, false},
		{"with another password", "another." + ticket[8:], joeConsole, 0, false},
		{"a login", keys.Ticket(Session{User: "joe@pve"}, "", now), joeConsole, 0, false},
		{"nothing", "", joeConsole, 0, false},
		{"empty parts", ":PVEVNC:::", joeConsole, 0, false},
	} {
		password, err := keys.VerifyConsole(tc.ticket, tc.c, now.Add(tc.after))
		if tc.ok && (password != "s3cret.." || err != nil) || !tc.ok && !errors.Is(err, ErrTicket) {
			t.Errorf("%s: %q, %v", tc.why, password, err)
		}
	}
	if s, err := keys.Verify(ticket, func(string) string { return "" }, now); err == nil {
		t.Errorf("the ticket is accepted as a login of %s", s.User)
	}
}
