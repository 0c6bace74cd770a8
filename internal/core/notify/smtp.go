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

// SMTP holds the settings of an SMTP target, with the defaults filled in.
type SMTP struct {
	Server, Mode       string
	Port               int
	Username, Password string
	From, Author       string
	// To are addresses, and Users the users whose addresses are added to them.
	To, Users []string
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
		Password: e.Get("password"), From: e.Get("from-address"), Author: cmp.Or(e.Get("author"), "Sauh"),
		To: e.Values["mailto"], Users: e.Values["mailto-user"],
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
	case s.Username != "" && s.Password == "":
		return s, model.Invalidf("password", "is required with a username")
	case !IsAddress(s.From):
		return s, invalidAddress("from-address", s.From)
	case len(s.Author) > maxAuthor:
		return s, model.Invalidf("author", "must not be longer than %d bytes", maxAuthor)
	case len(s.To)+len(s.Users) == 0:
		return s, model.Invalidf("mailto", "specify at least one recipient, as mailto or mailto-user")
	}
	for _, to := range s.To {
		if !IsAddress(to) {
			return s, invalidAddress("mailto", to)
		}
	}
	for _, user := range s.Users {
		if !strings.Contains(user, "@") {
			return s, model.Invalidf("mailto-user", "%q is not a user; use a form such as root@pam", user)
		}
	}
	return s, nil
}

func invalidAddress(key, text string) error {
	return model.Invalidf(key, "%q is not an email address; use a form such as ops@example.com", text)
}
