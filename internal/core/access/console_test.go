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
	joes := Console{User: "joe@pve", Path: "/vms/100", Port: 5900}
	ticket := keys.ConsoleTicket(joes, "s3cret..", now)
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
		{"at once", ticket, joes, 0, true},
		{"in time", ticket, joes, 39 * time.Second, true},
		{"too late", ticket, joes, 40 * time.Second, false},
		{"of his token", ticket, Console{"joe@pve!ci", "/vms/100", 5900}, 0, false},
		{"of another guest", ticket, Console{"joe@pve", "/vms/101", 5900}, 0, false},
		{"of another port", ticket, Console{"joe@pve", "/vms/100", 5901}, 0, false},
		{"with another password", "another." + ticket[8:], joes, 0, false},
		{"a login", keys.Ticket(Session{User: "joe@pve"}, "", now), joes, 0, false},
		{"nothing", "", joes, 0, false},
		{"parts of nothing", ":PVEVNC:::", joes, 0, false},
	} {
		password, err := keys.VerifyConsole(tc.ticket, tc.c, now.Add(tc.after))
		if tc.ok && (password != "s3cret.." || err != nil) || !tc.ok && !errors.Is(err, ErrTicket) {
			t.Errorf("%s: %q, %v", tc.why, password, err)
		}
	}
	if s, err := keys.Verify(ticket, func(string) string { return "" }, now); err == nil {
		t.Errorf("it is a login of %s", s.User)
	}
}
