package rest

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// Headers by which a member that passes a request on says for whom, and from where it came. They count only with a member's certificate.
const (
	userHeader    = "Sauh-User"
	fromHeader    = "Sauh-From"
	sessionHeader = "Sauh-Session"
)

// csrfHeader has the token without which a ticket changes nothing.
const csrfHeader = "CSRFPreventionToken"

// notLoggedIn is an answer whose whole content is its phrase, as clients expect.
func notLoggedIn(why string) error {
	return &Error{status: http.StatusUnauthorized, message: why, noBody: true}
}

// isMember says that a request came over the socket that root alone can open, or from somebody with a certificate of the cluster's CA.
func (s *Server) isMember(r *http.Request) bool {
	return s.cfg.Local(r) || r.TLS != nil && len(r.TLS.VerifiedChains) > 0
}

// asker gives the rights of who sent a request. Whoever shows nothing, or what is not valid, gets an error. session is
// the result of [Server.sessionOf].
func (s *Server) asker(r *http.Request, path []string, session *access.Session) (*access.Rights, error) {
	if s.isMember(r) {
		named := r.Header.Values(userHeader)
		if s.cfg.Local(r) || len(named) == 0 || named[0] == access.Root {
			return s.root.Rights(access.Root), nil // also when the files of users cannot be read
		}
		book, err := LoadBook(s.cfg.Access)
		if err != nil {
			return nil, err
		}
		return book.Rights(named[0]), nil
	}
	if r.TLS == nil {
		return nil, notLoggedIn("No ticket")
	}
	kind, credentials := s.shown(r)
	switch kind {
	case ticketCookie:
		return s.byTicket(r, path, session)
	case tokenKey:
		return s.byToken(credentials)
	}
	return nil, notLoggedIn("No ticket")
}

// LoadBook returns the users and permissions, or a 401 error if accounts is nil because the node is not a member.
func LoadBook(accounts api.Access) (*access.Book, error) {
	if accounts == nil {
		return nil, notLoggedIn("No ticket")
	}
	return accounts.Book()
}

const (
	ticketCookie = "PVEAuthCookie"
	tokenKey     = "PVEAPIToken"
)

// shown finds a ticket in the cookie, or else a ticket or token in the header Authorization. Clients differ in whether they encode them.
func (s *Server) shown(r *http.Request) (kind, credentials string) {
	for _, name := range []string{s.cfg.SessionCookie, ticketCookie} {
		if c, err := r.Cookie(name); err == nil && c.Value != "" {
			return ticketCookie, decoded(c.Value)
		}
	}
	header := r.Header.Get("Authorization")
	for _, kind := range []string{ticketCookie, tokenKey} {
		if rest, ok := strings.CutPrefix(header, kind); ok && rest != "" && strings.ContainsRune("= ", rune(rest[0])) {
			return kind, decoded(strings.TrimSpace(rest[1:]))
		}
	}
	return "", ""
}

// SessionCookie returns the name of the cookie in which the web UI keeps its ticket.
func (c *Call) SessionCookie() string { return c.server.cfg.SessionCookie }

func decoded(s string) string {
	if plain, err := url.PathUnescape(s); err == nil {
		return plain
	}
	return s
}

func (s *Server) byTicket(r *http.Request, path []string, session *access.Session) (*access.Rights, error) {
	book, err := LoadBook(s.cfg.Access)
	if err != nil {
		return nil, err
	}
	if session == nil || checkSession(s.cfg.Access, book, *session) != nil {
		return nil, notLoggedIn("permission denied - invalid PVE ticket")
	}
	user, now := session.User, time.Now()
	if r.Method == http.MethodGet && r.Header.Get("Upgrade") == "" || book.Keys.VerifyCSRF(r.Header.Get(csrfHeader), user, now) {
		return book.Rights(user), nil
	}
	// Clients upload, and open consoles, without the token. What a browser sends for another site's page says so.
	free := r.Method == http.MethodGet || r.Method == http.MethodPost && isUpload(path)
	if r.Method == http.MethodGet && len(path) > 0 && path[len(path)-1] == "vncwebsocket" {
		return book.Rights(user), nil // it asks for a ticket of its own, which another site's page does not know
	}
	if !free || http.NewCrossOriginProtection().Check(asPost(r)) != nil {
		return nil, &Error{status: http.StatusUnauthorized, message: "Permission denied - invalid csrf token", noBody: true, by: user}
	}
	return book.Rights(user), nil
}

// isUpload tells /nodes/n1/storage/nas/upload from a token or anything else that somebody called so.
func isUpload(path []string) bool {
	return len(path) == 5 && path[0] == "nodes" && path[2] == "storage" && path[4] == "upload"
}

// asPost is r with a method that is not taken for harmless.
func asPost(r *http.Request) *http.Request {
	post := r.WithContext(r.Context())
	post.Method = http.MethodPost
	return post
}

func (s *Server) byToken(credentials string) (*access.Rights, error) {
	book, err := LoadBook(s.cfg.Access)
	if err != nil {
		return nil, err
	}
	id, secret, _ := strings.Cut(credentials, "=")
	if _, _, ok := access.SplitToken(id); !ok || !access.VerifyToken(book.Secrets[id], secret) ||
		book.MayLogIn(id, time.Now()) != nil || s.cfg.Access.Revocations().Disabled(id) {
		return nil, notLoggedIn("invalid token value!")
	}
	return book.Rights(id), nil
}

// cameFrom is the address that a request comes from in the end. Of IPv6 it is the network, whose addresses one customer has all.
func (s *Server) cameFrom(r *http.Request) string {
	if s.cfg.Local(r) {
		return "local"
	}
	if from := r.Header.Get(fromHeader); from != "" && s.isMember(r) {
		return from
	}
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	addr, err2 := netip.ParseAddr(host)
	if err != nil || err2 != nil {
		return r.RemoteAddr
	}
	if addr = addr.Unmap(); addr.Is6() {
		if p, err := addr.Prefix(64); err == nil {
			return p.String()
		}
	}
	return addr.String()
}

// SigningKeys returns the ticket signing keys and rotates them when due. Without quorum the old keys stay in use.
func SigningKeys(ctx context.Context, accounts api.Access) (access.Keys, error) {
	book, err := LoadBook(accounts)
	if err != nil || !book.Keys.Due(time.Now()) {
		return keysOf(book), err
	}
	var keys access.Keys
	err = accounts.ChangeBook(ctx, func(b *access.Book) error {
		if now := time.Now(); b.Keys.Due(now) {
			secret := make([]byte, access.KeySize)
			_, _ = rand.Read(secret) // never fails
			b.Keys = b.Keys.Rotate(now, secret)
		}
		keys = b.Keys
		return nil
	})
	if errors.Is(err, model.ErrNoQuorum) && len(book.Keys) > 0 {
		return book.Keys, nil
	}
	return keys, err
}

func keysOf(b *access.Book) access.Keys {
	if b == nil {
		return nil
	}
	return b.Keys
}
