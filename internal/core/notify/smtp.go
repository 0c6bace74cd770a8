package notify

import (
	"cmp"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// The encryption modes of an SMTP target.
const (
	ModeTLS      = "tls"
	ModeStartTLS = "starttls"
	ModeInsecure = "insecure"
)

// Mail holds the sender and the recipients of an SMTP or sendmail target.
type Mail struct {
	// From may be empty for a sendmail target.
	From, Author string
	// To are addresses, and Users the users whose addresses are added to them.
	To, Users []string
}

// SMTP holds the settings of an SMTP target, with the defaults filled in.
type SMTP struct {
	Mail
	Server, Mode       string
	Port               int
	Username, Password string
}

var (
	hostPattern    = regexp.MustCompile(`^\w[\w.-]{0,252}$`)
	addressPattern = regexp.MustCompile("^[\\w.!#$%&'*+/=?^`{|}~-]{1,64}@\\w[\\w.-]{0,252}$")
)

// maxAuthor keeps the From header within the line length that SMTP allows, however it is encoded.
const maxAuthor = 128

// IsAddress reports whether text is a bare email address, which is safe in SMTP commands and headers.
func IsAddress(text string) bool { return addressPattern.MatchString(text) }

// SMTP returns the settings of an SMTP target.
func (e Entry) SMTP() (SMTP, error) {
	s := SMTP{
		Server: e.Get("server"), Mode: cmp.Or(e.Get("mode"), ModeTLS), Username: e.Get("username"),
		Password: e.Get("password"),
	}
	usualPort := map[string]string{ModeTLS: "465", ModeStartTLS: "587", ModeInsecure: "25"}[s.Mode]
	s.Port, _ = strconv.Atoi(cmp.Or(e.Get("port"), usualPort)) // 0 is refused below
	_, notIP := netip.ParseAddr(s.Server)
	switch {
	case notIP != nil && !hostPattern.MatchString(s.Server):
		return s, model.Invalidf("server", "expected a host name or an IP address, without a port")
	case usualPort == "":
		return s, model.Invalidf("mode", "use tls, starttls or insecure")
	case s.Port < 1 || s.Port > 65535:
		return s, model.Invalidf("port", "must be between 1 and 65535")
	}
	var err error
	if s.Mail, err = e.Mail(); err == nil && s.Username != "" && s.Password == "" {
		err = secretError{model.Invalidf("password", "is required with a username")}
	}
	return s, err
}

// Mail returns the sender and the recipients of an SMTP or sendmail target.
func (e Entry) Mail() (Mail, error) {
	m := Mail{
		From: e.Get("from-address"), Author: cmp.Or(e.Get("author"), "Sauh"),
		To: e.Values["mailto"], Users: e.Values["mailto-user"],
	}
	local := e.Type == TypeSendmail // it also takes the names of local accounts
	valid := func(text string) bool { return IsAddress(text) || local && hostPattern.MatchString(text) }
	switch {
	case !valid(m.From) && (m.From != "" || !local):
		return m, invalidAddress("from-address", m.From)
	case len(m.Author) > maxAuthor:
		return m, model.Invalidf("author", "must not be longer than %d bytes", maxAuthor)
	case len(m.To)+len(m.Users) == 0:
		return m, model.Invalidf("mailto", "specify at least one recipient, as mailto or mailto-user")
	}
	for _, to := range m.To {
		if !valid(to) {
			return m, invalidAddress("mailto", to)
		}
	}
	for _, user := range m.Users {
		if !strings.Contains(user, "@") {
			return m, model.Invalidf("mailto-user", "%q is not a user; use a form such as root@pam", user)
		}
	}
	return m, nil
}

func invalidAddress(key, text string) error {
	return model.Invalidf(key, "%q is not an email address; use a form such as ops@example.com", text)
}
