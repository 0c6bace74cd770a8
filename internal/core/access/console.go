package access

import (
	"fmt"
	"strings"
	"time"
)

// ConsoleLifetime is how long a console ticket is valid, as in Proxmox VE. Clients open the console immediately.
const ConsoleLifetime = 40 * time.Second

const (
	forConsole    = "console"
	consolePrefix = ":PVEVNC:"
)

// Console identifies the console that a ticket opens, and its user.
type Console struct {
	User string // or token
	Path string // the guest's ACL path
	Port int
}

// ConsoleTicket returns a ticket that lets the user open the console for ConsoleLifetime. k must not be empty. The
// format is "<password>:PVEVNC:<time>::<signature>", as clients expect: one that uses the whole ticket as the VNC
// password sends only its first eight characters. password must not contain a colon.
func (k Keys) ConsoleTicket(c Console, password string, now time.Time) string {
	text := fmt.Sprintf("%s%s%08X", password, consolePrefix, now.Unix())
	return text + "::" + k[0].sign(forConsole, c.signedText(text))
}

func (c Console) signedText(text string) string {
	return fmt.Sprintf("%s\x00%s\x00%s\x00%d", text, c.User, c.Path, c.Port)
}

// VerifyConsole returns the password in a ticket, or ErrTicket if the ticket is not currently valid for this console
// and user.
func (k Keys) VerifyConsole(ticket string, c Console, now time.Time) (password string, err error) {
	text, signature, _ := strings.Cut(ticket, "::")
	password, at, ok := strings.Cut(text, consolePrefix)
	if !ok || !k.signedBy(forConsole, c.signedText(text), signature) || !fresh(at, ConsoleLifetime, now) {
		return "", ErrTicket
	}
	return password, nil
}
